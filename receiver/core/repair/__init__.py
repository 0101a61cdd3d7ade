"""Maintenance of what the receiver has already stored, or could not store.

reprocess      runs a function over the stored events
verify         finds inconsistent rows, and rebuilds views from the inbox
results        retries or discards results that could not be stored
redelivery     has Orbit send failed deliveries again
reports        tells Orbit of results that were stored or given up without a delivery
discards       discards quarantined events, and tells those that wait for them
"""


class RepairRefused(Exception):
    """A repair, such as a run of `reprocess` or a prune, cannot go on. The message says why."""
