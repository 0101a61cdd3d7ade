"""Work on what is already stored: reprocess, verify and prune."""


class RepairRefused(Exception):
    """A run of `reprocess` or a prune cannot go on. The message says why."""
