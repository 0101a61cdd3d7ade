"""What `.delay()` and `.revoke()` do, in a web process or in a running task.

writing         finds the transaction for a message
joining         names the session or connection that tasks commit with
blocks          finds the block of `joining` that a sender is in
deferred        keeps a task until its session can write it
pools           keeps senders from waiting for kombu's pools
sessions        writes with the session or connection of `joining`
alone           reads and writes on connections of our own
collecting      collects what follows from a task's end, with our result backend
revoking        writes revocations
transactional   the option with which a task commits at once
outages         lets a running task and beat wait for MySQL
uncommitted     warns of a task that `joining` has lost
misspelt        finds the options that were meant for us, but are misspelt
own_queues      what to use for a kombu queue of the application's own
refused         what only a broker or Celery's own worker can do, and what to use instead, also in tests
"""
