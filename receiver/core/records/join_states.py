"""The ids and states of joins and their members, and the row of a join. No I/O."""

from enum import StrEnum
from typing import Final, NamedTuple

AFTER_PREFIX: Final = "after "
CHORD_PREFIX: Final = "chord "

PENDING: Final = "PENDING"
MISSING: Final = "MISSING"
SUCCEEDED: Final = "SUCCEEDED"
FAILED: Final = "FAILED"
"""These four are states of a member. PENDING has not finished yet, and MISSING means that the outbox has no task with
its key. In any other state, the member has finished. Further states come from `TaskResult`, as in HOLDING_STATES."""
HOLDING_STATES: Final = [FAILED, "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED", MISSING]
"""The states of a member that keep a task from starting until that member succeeds after all."""


class JoinState(StrEnum):
    UNKNOWN = "unknown"
    WAITING = "waiting"
    HELD = "held"
    FAILED = "failed"
    READY = "ready"
    RELEASED = "released"
    CLOSED = "closed"


OPEN_JOIN_STATES: Final = (JoinState.UNKNOWN, JoinState.WAITING, JoinState.HELD, JoinState.FAILED, JoinState.READY)

COLUMNS: Final = "join_id, operation_key, queue_id, any_end, run, size, succeeded, failed, missing, state"


class Join(NamedTuple):
    """A row of `receiver_joins`. `key` and `queue_id` name its blocked row in the outbox.

    With `any_end`, a member that has failed counts like one that has succeeded. `size` is the number of members, or
    None until that is known.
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
        return self.id.startswith(CHORD_PREFIX)

    @property
    def have_all_members_ended(self) -> bool:
        """The members that Celery's `add_to_chord` adds later are not in these counts."""
        return self.size is not None and self.succeeded + self.failed >= self.size


def after_join_id(key: str, queue_id: str) -> str:
    """Stored joins have this id, so it may never change."""
    return f"{AFTER_PREFIX}{key} {queue_id}".rstrip()


def chord_join_id(group_id: str) -> str:
    """`group_id` is Celery's id of the chord's header group, as the result backend has it."""
    return CHORD_PREFIX + group_id
