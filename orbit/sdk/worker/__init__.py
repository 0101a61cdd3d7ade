"""`WorkerConnection`: one session of `pulse.worker.v1`, for programs with their own worker loop.

The client and the runner use it. It must not contain anything about handlers or threads; those belong to the runner.

connection   `WorkerConnection` itself
lease        an attempt's lease, and its handler's deadline
unread       a bounded queue of unread pushes
errors       converts a conversation's exceptions
"""
