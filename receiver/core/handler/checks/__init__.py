"""Detects the mistakes with which a handler would lose a write, or make it twice.

awaits            forgotten awaits
watch             writes through other connections
unwritten         changes that are left in the application's own sessions
factories         rules of those sessions that `transaction.session` lacks
left_tasks        asyncio tasks that outlive their call
background_work   the work that a handler passes to threads and pools
"""
