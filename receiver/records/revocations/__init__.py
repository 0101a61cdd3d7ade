"""The table `receiver_revocations`, which lists the tasks that must not run.

A row commits with the transaction of the caller that revokes a task, and a worker looks it up before it calls a task. A
cancellation in Orbit would not do. It cannot join the caller's transaction, and Orbit may not have the task yet: it can
still be in the outbox, or be a retry or a later step of a chain.

A row has no state. Another revocation of the same target renews `revoked_at`, as does the release of a task that was
blocked until other tasks had ended. Pruning deletes old rows. A release locks the revocations last, after the outbox,
and skips those that are locked.

rows         what a row names, and the INSERT that senders execute
statements   the SQL for the receiver's own connections
"""
