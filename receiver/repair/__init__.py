"""Work on what is already stored or should be: notice a loss, replay, reprocess, verify and prune."""


class RepairRefused(Exception):
    """A replay, a run of `reprocess` or a prune cannot go on. The message says why."""
