"""Decide whether the handler may get a result: only beside the row of the outbox that has made its task. No I/O.

A row commits with its order. So if a restore has lost the row, it has lost the order too, whose id a new one may have
by now. The result then waits until an operator has a replay store it, or retries it by its id. Nobody can accept a
result in advance, because they would not know whose order it is for.

A replay can also give an order another id than it had, and so submit a follow-up task with other arguments than Orbit
has; see `receiver.flows.derived_tasks`. That task's result waits too, and so do the later steps of its chain.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from orbit.protocol.errors import ErrorCode
from receiver.core.inbox.outcome import InvalidEvent, Premature
from receiver.core.records.outbox.identity import RowName, is_task_of_row
from receiver.core.records.outbox.replayed import is_unchecked
from receiver.core.records.outbox.states import KEY_REUSED, OTHER_ARGUMENTS, SAME_WORK, RowState, is_derived

if TYPE_CHECKING:
    from collections.abc import Collection

    from receiver.core.records.outbox.key_rows import KeyRow, KeyRows

_OPEN_STATES: Final = (RowState.WAITING, RowState.REFUSED)
ROW_LOST: Final = (
    "a restore has lost its task's order, whose id a new one can get. `orbit task show --key KEY --show-payload` says"
    " which. If that id is taken, discard the result. Otherwise, put the order back or keep its id unused, and run"
    " `receiver replay --missing --accept-lost-rows`, which stores all such results"
)
CAUSE_MISSING: Final = (
    "the result that has submitted its task is not stored here, or has not submitted it again, so your handler could"
    " apply it to the wrong row. Store that result first, and run `receiver replay --missing`. If you have discarded"
    " that, discard this too"
)
FOR_OTHER_ARGUMENTS: Final = (
    "a replay has given its task, or possibly an earlier step of its chain, other arguments than Orbit has, so your"
    " handler could apply it to the wrong row; see `receiver status`, or decide about it by its id"
)
_REUSED: Final = (
    "a new task in the outbox has reused its key, as when a restore has lost an order and a new one gets its id, so"
    " your handler could apply it to the wrong row; check your data, and discard it, or name its id in"
    " `receiver quarantine retry`"
)
_NOT_COMPARED: Final = (
    "the outbox has another row with its key, which no receiver has compared with Orbit yet; start a receiver, settle"
    " what `receiver outbox list` shows, and then run `receiver quarantine retry --all`"
)
_REPLAY_UNFINISHED: Final = (
    "a replay has submitted its task again, and has not compared the arguments yet; run `receiver replay --missing`"
)


class KeyedTask(Protocol):
    """An event, or the context of an attempt."""

    @property
    def key(self) -> str | None:
        """The task's operation key."""

    @property
    def outbox_row(self) -> str | None:
        """The text of a `RowName`."""


def find_doubt(
    task: KeyedTask, rows: KeyRows, senders: Collection[str], *, accepts_lost_row: bool = False
) -> InvalidEvent | None:
    """Return why the task may be for another order than the one that this database has, or None.

    `senders` are the ids of the subscriptions whose receivers relay this database's outbox.
    """
    name = RowName.parse(task.outbox_row)
    if task.key is None or (name is not None and name.subscription_id not in senders):
        return None
    if own_rows := rows.by_key.get(task.key):
        if any(row.reason == OTHER_ARGUMENTS for row in own_rows):
            return InvalidEvent(FOR_OTHER_ARGUMENTS)
        doubts = [_compare_with_row(task.key, row, name) for row in own_rows]
        return doubts[0] if all(doubts) else None
    # A worker writes the row of a chain's next step, and nothing records which step it follows.
    if rows.has_changed_task and is_derived(task.key):
        return InvalidEvent(FOR_OTHER_ARGUMENTS)
    if name is not None and name.follows_result:
        return InvalidEvent(CAUSE_MISSING)
    return None if name is None or accepts_lost_row else InvalidEvent(ROW_LOST)


def _compare_with_row(key: str, row: KeyRow, name: RowName | None) -> InvalidEvent | None:
    """A discarded row keeps its reason, so its key still counts as reused."""
    if row.state == RowState.REFUSED and is_unchecked(row.reason):
        return Premature(_REPLAY_UNFINISHED)
    if row.task_id is not None or row.reason == SAME_WORK:
        return None
    if row.reason == KEY_REUSED or (row.reason or "").startswith(ErrorCode.IDEMPOTENCY_CONFLICT):
        return InvalidEvent(_REUSED)
    if not is_task_of_row(key, row.row_id, name):
        # A relay of 0.14.0 names no row, and may be about to record that this is the row's task.
        return Premature(_NOT_COMPARED) if name is None and row.state == RowState.WAITING else InvalidEvent(_REUSED)
    has_other_request = name is not None and name.row_id != row.row_id
    return Premature(_NOT_COMPARED) if has_other_request and row.state in _OPEN_STATES else None
