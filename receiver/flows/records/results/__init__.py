"""The table `receiver_results`, in which our Celery result backend keeps task states, groups and large values.

A row is visible to readers until `expires_at`, and pruning examines it from `due_at` on. Its `state` is Celery's, and
each write says which states it may replace. The transaction that stores a task's outcome locks these rows before any
row of `receiver_joins`. Pruning skips locked rows.

rows         the formats of the rows, and the statements with which the backend and a task's outcome use them
awaited      the row which says that a caller of `get()` waits for a value
statements   the statements that only the receiver runs, and which senders do not import
"""
