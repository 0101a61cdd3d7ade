"""`once` and `first_time`, which let a transaction commit only once, however often its task or message is repeated.

`once` first inserts a receipt: a row that commits with the user's rows, and keeps the function's return value.
If that INSERT finds a duplicate key (error 1062), an earlier attempt has committed, and the function is skipped. A task
with several transactions gives each a key, and each is then called a step.

first_time/      `first_time`, the same rule in a transaction that the application begins and commits
decorator        `once` itself, which decides whether a call needs a receipt
call             one call with a receipt: skip it, commit it, or repeat it
callbacks        records whether a call's `on_commit` callbacks have finished
stale_sessions   kills the MySQL session of an earlier attempt that still locks a receipt
content          no I/O: the digest of the argument `content`, which detects a key that is reused for other data
notes            the note, a second row beside a receipt, with that digest and the name of the function
keyless          which receipt a function without a key gets, if the task has several
handling         which exception a task is handling, also in its threads and asyncio tasks
reasons          no I/O: which exceptions a task has declared as its reasons to end an attempt
changed_keys     notices that a deploy has added or removed the key of a function that has committed
functions        names a function in a note
statements       no I/O: table names and MySQL's error numbers, shared with `first_time`
transaction      the interface of a call's transaction
atomic           that transaction on Django's connection
sessions         that transaction on an engine of SQLAlchemy, with the next seven modules
default_bind     warns if a session also writes through another engine
sources          where a call gets its session, and how that reaches the function
binding          which sessions use the call's connection
guarded          turns the function's COMMIT into a savepoint
commits          warns that the function's own `commit()` only sets that savepoint
pending_work     whether a session has uncommitted work before a call
deferred_tasks   the tasks that the function has sent, until its COMMIT
receipt_cache    a local copy of the receipts that earlier attempts have left
runs             what the calls of one attempt share, and when they must stop
values           no I/O: how keys and return values are stored
lost_value       stands in for a return value that cannot come back
comparison       no I/O: whether a stored value comes back as it was
unset            no I/O: which fields of a stored Pydantic model were never set
eager            warns in an eager Celery task, which has no receipt, about what would go wrong in a worker
lost_rows        in a replay, holds the tasks whose rows a restore has lost
doubts           whether that replay may call the function of an `exactly_once` task
celery_worker    refuses `once` under `celery worker`, which gives it no receipts
message_search   looks up the messages of `first_time`, in all databases of a project
retention/       deletes old receipts and messages
commands/        shows and prunes messages, and has the checks of `receiver doctor`
records/         the SQL
hooks            its part in the core's work
"""
