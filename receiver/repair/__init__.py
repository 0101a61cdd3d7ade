"""Maintenance of what the receiver has already stored, or could not store.

prune        deletes old data, for `receiver prune` and for a worker's retention
reprocess    runs a function over the stored events
verify       finds inconsistent rows, and rebuilds views from the inbox
results      retries or discards results that could not be stored
"""


class RepairRefused(Exception):
    """A run of `reprocess` or a prune cannot go on. The message says why."""
