"""What the earlier calls for a type of task have shown about the company that the next one can have. No I/O."""

from __future__ import annotations

from enum import IntEnum


class Habit(IntEnum):
    """The strictest need of any call so far. `receiver.core.handler.turn` has the rules."""

    UNKNOWN = 0
    """No call has succeeded yet, so the next one is treated like one that reads."""
    SHARES = 1
    """The calls only send writes, so they can share a transaction, and be repeated with it."""
    OWN_TRANSACTION = 2
    """A call has used an ORM, a callback, a lock or a new row's id. Calls still run beside others."""
    ALONE = 3
    """A call has read without naming a lock first."""
    ALONE_FROM_START = 4
    """A call has read through another connection, at a point where it could not wait for its turn."""
