"""The SQL of flows.

blocked      the rows of the outbox that wait for other tasks
joins/       the tasks for which they wait
replayed     the rows of the outbox that a replay has written
results/     Celery's result backend
revocations  which of these tasks were cancelled
"""
