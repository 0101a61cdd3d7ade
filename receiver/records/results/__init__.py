"""The table `receiver_results`: the states, groups and large values of Celery's result backend.

A row is visible until `expires_at`, and pruning looks at it from `due_at` on. Its `state` is Celery's, and each write
says which states it may replace. An end locks its rows before any join. Pruning skips locked rows.

rows         the forms of the rows, and the statements with which the backend and a task's end use them
awaited      the row that says that a reader waits for a value
statements   those of the receiver, which senders do not import
"""
