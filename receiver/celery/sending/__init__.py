"""What `.delay()` and `.revoke()` do, in a web process or in a running task: they write rows into the outbox table.

A task is written as its `row` for the outbox, and the statements to execute `before` that row's INSERT, such as those
that store a large message. If `row` is None, there are only those statements. A *block* is a `with joining(session):`.

writing         finds the transaction for a message, and writes it; start here
joining         the public `joining(session)`, which makes tasks commit with a session of SQLAlchemy
blocks          tracks which `with joining(...)` block the caller is in
dependencies    recognises a block that a view of FastAPI could not see
deferred        keeps a task until its session can write it
pools           keeps senders from waiting for kombu's pools
sessions        writes with the session or connection of `joining`
own_connection  reads and writes outside of the caller's transaction
collecting      collects the states and messages of a finished task, so that they commit with its result
late_retries    drops a retry that a hook asks for after the task's failure is final
revoking        writes revocations
transactional   the option `transactional=False`, with which a task commits at once
outages         lets a running task and beat wait until MySQL is available again
leftovers       sends the tasks that no commit follows, if their transaction holds nothing else
uncommitted     warns of a task that is lost because its session was closed without a commit
misspelt        finds the options that were meant for us, but are misspelt
own_queues      the advice for an application that uses a kombu queue of its own
unsupported     the errors for what only a broker or Celery's own worker can do
refused         the exception class of those errors
"""
