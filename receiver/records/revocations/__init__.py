"""The table `receiver_revocations`, which lists the tasks that must not run.

A row commits with the transaction of the caller that revokes a task, and a worker looks it up before it calls a task. A
cancellation in Orbit would not do. It cannot join the caller's transaction, and Orbit may not have the task yet: it can
still be in the outbox, or be a retry or a later step of a chain.

A row has no state. It applies to tasks that were sent before its `revoked_at`, and for Celery also to some later ones;
see `rows.Revocation.covers`. Another revocation of the same target renews that time, and pruning deletes old rows.

The release of a blocked task renews that task's revocations too. It locks them last, after the outbox, and skips those
that are locked.

rows         what a row names, and the INSERT that senders execute
statements   the SQL for the receiver's own connections
"""
