"""`first_time`, which deduplicates messages or steps of a task in a transaction that the application owns.

Like the inbox, it inserts a key, and takes a duplicate key as proof that the work has been committed before. It never
begins, commits or repeats a transaction.

function       `first_time` itself
connections    the caller's open transaction, in Django or SQLAlchemy
messages       with a `source`: a row for each message. It needs nothing of Orbit or of a worker
steps          without a `source`: a receipt of the running task, as for a step of `once`
direct_calls   whether a task's function runs without any worker, as in a test
"""
