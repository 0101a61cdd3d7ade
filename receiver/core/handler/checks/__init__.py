"""Detects the mistakes with which a handler would lose a write, or make it twice.

awaits            forgotten awaits
watch             writes through other connections
own_sessions      changes that are left in the application's own sessions, also by an `exactly_once` task
unwritten         those in a handler, and rows that its sessions have flushed but not committed
factories         rules of those sessions that `transaction.session` lacks
left_tasks        asyncio tasks that outlive their call
background_work   the work that a handler passes to threads and pools
"""
