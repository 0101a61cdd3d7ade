"""The table `receiver_bodies`: the messages that are too large for a payload, in parts.

A message has no states. Its age is `written_at` of part 0, which is far ahead while its task has yet to be written.
Senders lock the parts in ascending order. Pruning skips locked parts, and deletes part 0 last.

parts     write and read a message
pruning   delete it
"""
