"""The table `receiver_revocations`. A row commits with its caller, and a worker looks it up before it calls a task.

A cancellation in Orbit would not do. It cannot join the caller's transaction, and Orbit may not have the task yet: it
can be in the outbox, or be a retry or a later step of a chain.

A row has no state. Another revocation of its target renews `revoked_at`, as does the release of a blocked task, and
pruning deletes old rows. A release locks the revocations last, after the outbox, and skips those that are locked.

rows         what a row names, and the INSERT of senders
statements   the SQL of the receiver's own connections
"""
