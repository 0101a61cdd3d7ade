"""Delete old data. An operator does that with `receiver prune`, and a worker does it periodically by its retention.

A *cleanup* deletes one kind of old row. A manual retry's *original* is the task that it repeats.

prune           the command's deletion of old results, or of all rows of old tasks
outbox          the command's pruning of the outbox
retention       the worker's periodic job, which deletes old tasks first in Orbit, and then here
sweep           one pass of that job over the inbox, the views, the quarantine and the outbox
requirements    checks the privileges, permissions and indexes that retention needs
horizon         asks Orbit which events it can still deliver

The command and the worker share the other modules:

tasks           locks and deletes the events and views of old tasks
removal         decides which of these rows can be deleted together (no I/O)
dependencies    finds the rows that must stay, because waiting tasks or receipts need them
owed            finds the results that the handler has yet to get, which hold both back
discards        deletes the discarded events, and the outbox rows of results that were never stored
failures        deletes the exceptions of events that have left the quarantine
families        deletes the rows that have ordered the results of a task and its retries
cleaner         the base of a feature's part in both, and their order
common          the base class of cleanups, and the pauses between their transactions
"""
