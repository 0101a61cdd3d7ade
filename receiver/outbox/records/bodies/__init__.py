"""The SQL for the table `receiver_bodies`, which has the Celery messages that are too large for a task's payload.

A message is split into numbered parts, one in each row, and has no states. Its age is `written_at` of part 0, which is
far in the future while its task has yet to be written. Senders lock the parts in ascending order. Pruning skips locked
parts, and deletes part 0 last.

parts     writes and reads a message
pruning   deletes it
"""
