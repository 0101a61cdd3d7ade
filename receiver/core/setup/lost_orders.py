"""Decide whether the handler may get a result: only beside the row of the outbox that has made its task. No I/O.

A row commits with its order. So if a restore has lost the row, it has lost the order too, whose id a new one may have
by now. The result then waits until an operator accepts it, with `receiver.core.restore.lost_rows` or by its id.

A replay can also give an order another id than it had, and so submit a follow-up task with other arguments than Orbit
has; see `receiver.flows.derived_tasks`. That task's result waits too, and so do the later steps of its chain.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self

from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time, unix_time_of
from receiver.core.inbox.outcome import InvalidEvent, Premature
from receiver.core.records.outbox.identity import RowName, is_task_of_row
from receiver.core.records.outbox.replayed import is_unchecked
from receiver.core.records.outbox.states import KEY_REUSED, OTHER_ARGUMENTS, SAME_WORK, RowState, is_derived
from receiver.core.setup import senders

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.core.records.outbox.key_rows import KeyRow, KeyRows

ACCEPTED_NOTE: Final = "lost_rows_accepted_until"
"""The time, by Orbit's clock, at which an operator has last accepted the tasks whose rows are lost."""
NOTES: Final = (senders.NOTE, ACCEPTED_NOTE)

_OPEN_STATES: Final = (RowState.WAITING, RowState.REFUSED)
_DECIDE: Final = "or decide about it with `receiver quarantine discard` or `retry`, by its id"
ROW_LOST: Final = (
    "a restore has lost its task's row in the outbox, and so its order, whose id a new one can get. Put the lost orders"
    f" back or keep their ids unused, and then run `receiver replay --missing --accept-lost-rows`; {_DECIDE}"
)
CAUSE_MISSING: Final = (
    "the result that has submitted its task is not stored here, or has not submitted it again, so your handler could"
    f" apply it to the wrong row. Store that result first, and run `receiver replay --missing`; {_DECIDE}"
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
    def task_id(self) -> str:
        """The task's id."""

    @property
    def key(self) -> str | None:
        """Its operation key."""

    @property
    def retry_of(self) -> str | None:
        """The task that it repeats."""

    @property
    def outbox_row(self) -> str | None:
        """The text of a `RowName`."""


class OutboxNotes(NamedTuple):
    """`subscription_ids` are those of the receivers that relay this database's outbox."""

    subscription_ids: frozenset[str]
    accepted_until_s: float = 0.0

    @classmethod
    def parse(cls, notes: Mapping[str, str], *own_subscription_ids: str) -> Self:
        """Take the values of NOTES by their names."""
        accepted = notes.get(ACCEPTED_NOTE)
        return cls(
            frozenset((*own_subscription_ids, *senders.subscription_ids_in(notes.get(senders.NOTE)))),
            parse_time(accepted, ACCEPTED_NOTE).timestamp() if accepted else 0.0,
        )


def find_doubt(task: KeyedTask, rows: KeyRows, notes: OutboxNotes) -> InvalidEvent | None:
    """Return why the task may be for another order than the one that this database has, or None."""
    name = RowName.parse(task.outbox_row)
    if task.key is None or (name is not None and name.subscription_id not in notes.subscription_ids):
        return None
    if own_rows := rows.by_key.get(task.key):
        if any(row.reason == OTHER_ARGUMENTS for row in own_rows):
            return InvalidEvent(FOR_OTHER_ARGUMENTS)
        doubts = [_compare_with_row(task.key, row, name) for row in own_rows]
        return doubts[0] if all(doubts) else None
    # A worker writes the row of a chain's next step, and nothing records which step it follows.
    if rows.has_changed_task and is_derived(task.key):
        return InvalidEvent(FOR_OTHER_ARGUMENTS)
    return None if name is None else _judge_lost_row(_first_id(task), name, notes)


def _judge_lost_row(task_id: str, name: RowName, notes: OutboxNotes) -> InvalidEvent | None:
    if name.follows_result:
        return InvalidEvent(CAUSE_MISSING)
    # A task's id begins with the time at which Orbit has made it.
    return None if unix_time_of(task_id) <= notes.accepted_until_s else InvalidEvent(ROW_LOST)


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


def _first_id(task: KeyedTask) -> str:
    """A manual retry has the row of the task that it repeats. An attempt only knows the one before."""
    return getattr(task, "first_task_id", None) or task.retry_of or task.task_id
