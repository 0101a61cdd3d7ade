"""The ids and states of joins and their members, and the row of a join. No I/O.

A task with `after`, or the body of a Celery chord, waits as a blocked row of the outbox. Its *join* is the row that
counts the tasks it waits for, its *members*. The docstring of this package has the transitions between the states.
"""

from enum import StrEnum
from typing import Final, NamedTuple

AFTER_PREFIX: Final = "after "
CHORD_PREFIX: Final = "chord "
"""A join's id begins with one of these two, which tells its kind."""

PENDING: Final = "PENDING"
MISSING: Final = "MISSING"
SUCCEEDED: Final = "SUCCEEDED"
FAILED: Final = "FAILED"
"""States of a member. MISSING means that the outbox does not have its key. In any state but the first two, the
member has finished. The further states are those of `TaskResult`."""
HOLDING_STATES: Final = [FAILED, "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED", MISSING]
"""The states of a member that keep a task from starting until an operator acts."""


class JoinState(StrEnum):
    """The column `state` of a join."""

    UNKNOWN = "unknown"
    """Members of a chord have ended, but the chord itself was not written."""
    WAITING = "waiting"
    HELD = "held"
    """A member has failed or is missing, so the task needs an operator."""
    FAILED = "failed"
    """All members of a chord have finished, but not all have succeeded."""
    READY = "ready"
    """The members would release the task, but another transaction had locked its row. A check releases it soon."""
    RELEASED = "released"
    CLOSED = "closed"
    """Nobody needs the members any more."""


OPEN_JOIN_STATES: Final = (JoinState.UNKNOWN, JoinState.WAITING, JoinState.HELD, JoinState.FAILED, JoinState.READY)

COLUMNS: Final = "join_id, operation_key, queue_id, any_end, run, size, succeeded, failed, missing, state"
"""The columns of `Join`."""


class Join(NamedTuple):
    """A row of `receiver_joins`. `key` and `queue_id` name its blocked row in the outbox.

    With `any_end`, a member that has failed counts like one that has succeeded. `run` grows when the id is used again.
    `size` is the number of members, or None until that is known, and the next three count the members by state.
    """

    id: str
    key: str | None
    queue_id: str
    any_end: bool
    run: int
    size: int | None
    succeeded: int
    failed: int
    missing: int
    state: str

    @property
    def is_chord(self) -> bool:
        """Whether Celery has made this join."""
        return self.id.startswith(CHORD_PREFIX)

    @property
    def have_all_members_ended(self) -> bool:
        """Whether all members have ended, apart from those that `add_to_chord` has added."""
        return self.size is not None and self.succeeded + self.failed >= self.size


def after_join_id(key: str, queue_id: str) -> str:
    """Return the id of the join for an outbox row with `after`. Stored joins have it, so it may never change."""
    return f"{AFTER_PREFIX}{key} {queue_id}".rstrip()


def chord_join_id(group_id: str) -> str:
    """Return the id of the join for the `stored_id` of a chord's group."""
    return CHORD_PREFIX + group_id
