"""Work on what is already stored: reprocess, verify and prune. `results` retries or discards what cannot be stored."""


class RepairRefused(Exception):
    """A run of `reprocess` or a prune cannot go on. The message says why."""
