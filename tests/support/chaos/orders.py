"""The two tasks of an order in a run. The Django site imports this too, so it needs no other package."""

ATTEMPTS = 4
HANDLERS = ("chaos.async", "chaos.sync")
NOBODY = "chaos.nobody"
"""A handler that no worker has. Its tasks are cancelled."""
QUIET = "chaos.quiet"
"""A handler whose results have no function, so that they can wait for their group. Its tasks belong to no order."""
FIRST, SECOND = "order-", "ship-"
HOSTAGE = "hostage-"
"""Begins the key of an idempotent task that belongs to a fault, not to an order."""


def first_task(number):
    """The arguments of the task that is committed with an order. Its payload says whether it takes long."""
    return _task(HANDLERS[0], f"{FIRST}{number}", number)


def second_tasks(event):
    """Those of the task that follows each result of a first task. After a review, it is written a second time."""
    if not (event.key or "").startswith(FIRST):
        return []
    return [_second_task(int(event.key.removeprefix(FIRST)))]


def is_idempotent(key):
    """Whether the application has allowed this task of an order to run again after an unknown effect."""
    if key.startswith(HOSTAGE):
        return True
    make = first_task if key.startswith(FIRST) else _second_task
    return make(int(key.rpartition("-")[2]))["idempotent"]


def _second_task(number):
    return _task(HANDLERS[1], f"{SECOND}{number}", number // 2)


def _task(handler, key, luck):
    options = {"idempotent": luck % 2 == 0, "max_attempts": ATTEMPTS, "attempt_timeout_s": 60}
    return {"handler": handler, "payload": luck % 8 == 3, "key": key, **options}
