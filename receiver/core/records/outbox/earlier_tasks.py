"""The facts that tell whether a row may stand for a task that Orbit had before the row was written.

`receiver.outbox.reused_keys` decides with them about the row, and `receiver.core.setup.lost_orders` about that task's
result. The same goes for a row with a derived key, whose task Orbit may have with other arguments.

Stored rows have the text KEY_REUSED, so it may not change.
"""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from receiver.core.records import state
from receiver.core.records.access import sql
from receiver.core.records.outbox.states import MAY_EXIST, OTHER_ARGUMENTS, RowState, is_derived

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Answer, BoundStatement, Transaction

KEY_REUSED: Final = (
    "Orbit had a task with this key before this row was written, as when a restore has lost an order and a new one"
    " gets its id. That task does not run again. If this is other work, discard it and submit it with a new key."
    " If it is the same work, retry it by its key"
)

_PRUNED_NOTE: Final = "outbox_pruned_until"
_FIRST_WRITTEN: Final = sql(
    "SELECT operation_key, MIN(created_at) FROM receiver_outbox FORCE INDEX (PRIMARY)"  # noqa: S608 - a constant
    " WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '') GROUP BY operation_key"
    f" HAVING NOT MAX(reason <=> '{MAY_EXIST}' OR task_id IS NOT NULL)"
)
_OF_KEYS: Final = (
    "FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '')"
)
_ROWS: Final = sql(f"SELECT operation_key, state, reason, created_at, task_id {_OF_KEYS}")
_SPAN: Final = (
    "SELECT MIN(task_id), MAX(due_at) FROM receiver_outbox FORCE INDEX (by_state)"  # noqa: S608 - only constants
    f" WHERE state IN ('{RowState.REFUSED}', '{RowState.DISCARDED}') AND reason = '{OTHER_ARGUMENTS}'"
)
REASONS_TEXT: Final = (
    "SELECT reason FROM receiver_outbox FORCE INDEX (PRIMARY)"
    " WHERE operation_key = %(key)s AND queue_id IN (%(queue_id)s, '')"
)
CHANGED_SPAN_TEXT: Final = f"{_SPAN} AND queue_id IN (%(queue_id)s, '')"
_CHANGED_SPAN: Final = sql(
    f"{_SPAN} AND queue_id IN ($queue_id, '') AND (SELECT COUNT(DISTINCT operation_key) {_OF_KEYS}) < $count"
)
"""This only searches if one of the keys has no row, which is rare outside of a replay."""
EARLIER_RERUN: Final = sql(
    f"SELECT 1 FROM receiver_outbox FORCE INDEX (by_state) WHERE state = '{RowState.REFUSED}'"  # noqa: S608 - a constant
    " AND queue_id = $queue_id AND reason > $first AND reason < $own LIMIT 1"
)
"""The reason of a rerun ends with its task's id, and those sort by time."""
_NOW: Final = sql("SELECT UTC_TIMESTAMP(6)")


class KeyHistory(NamedTuple):
    """All times are by this database's clock, without a zone.

    `written_at` lacks the keys with a row that explains an earlier task. Rows that were submitted before `pruned_until`
    may have been deleted, although Orbit still has their tasks.
    """

    now: datetime
    written_at: dict[str, datetime | str]
    pruned_until: datetime | None


class RowWithoutTask(NamedTuple):
    """A row for which the relay has found an earlier task with its key (`is_reused`), or that it has yet to compare."""

    key: str
    is_reused: bool
    written_at: datetime | str


class DerivedRow(NamedTuple):
    state: str
    reason: str | None


class ChangedSpan(NamedTuple):
    """Spans the tasks whose other arguments no operator has accepted. `until` is when the last was set aside."""

    first_task_id: str
    until: datetime | str


class KeyRows(NamedTuple):
    """What the outbox says about the keys of some results. `changed` is only read if a derived key has no row."""

    without_task: list[RowWithoutTask]
    derived: dict[str, DerivedRow]
    changed: ChangedSpan | None
    set_aside: set[str]
    """The keys of the tasks that have other arguments, or another value, than before a restore."""


def query_rows_without_task(queue_id: str, keys: Iterable[str | None]) -> list[BoundStatement]:
    """Return the queries for `parse_rows_without_task`, or none."""
    all_keys = sorted({key for key in keys if key is not None})
    queries: list[BoundStatement] = [(_ROWS, {"queue_id": queue_id, "keys": all_keys})] if all_keys else []
    if derived_keys := list(filter(is_derived, all_keys)):
        queries.append((_CHANGED_SPAN, {"queue_id": queue_id, "keys": derived_keys, "count": len(derived_keys)}))
    return queries


def parse_rows_without_task(answers: Sequence[Answer]) -> KeyRows | None:
    """A discarded row keeps its reason, so its key still counts as reused."""
    if not answers:
        return None
    without_task, derived, set_aside = [], {}, set()
    for key, row_state, reason, written_at, task_id in answers[0].rows:
        is_reused = reason == KEY_REUSED or (reason or "").startswith(ErrorCode.IDEMPOTENCY_CONFLICT)
        if reason == OTHER_ARGUMENTS:
            set_aside.add(key)
        if is_derived(key):
            derived[key] = DerivedRow(row_state, reason)
        elif task_id is None and (is_reused or (row_state == RowState.WAITING and reason != MAY_EXIST)):
            without_task.append(RowWithoutTask(key, is_reused, written_at))
    spans = (ChangedSpan(task_id, until) for answer in answers[1:] for task_id, until in answer.rows if task_id)
    return KeyRows(without_task, derived, next(spans, None), set_aside)


async def read_states(transaction: Transaction, queue_id: str, keys: Sequence[str]) -> dict[str, str]:
    rows = await transaction.fetch(_ROWS, {"queue_id": queue_id, "keys": keys})
    return {key: row_state for key, row_state, *_ in rows}


async def read_history(transaction: Transaction, queue_id: str, keys: Sequence[str]) -> KeyHistory:
    now, written = await transaction.together((_NOW, {}), (_FIRST_WRITTEN, {"queue_id": queue_id, "keys": keys}))
    note = await state.read(transaction, _scope(queue_id), _PRUNED_NOTE)
    pruned_until = parse_time(note, _PRUNED_NOTE).replace(tzinfo=None) if note else None
    return KeyHistory(now.rows[0][0], dict(written.rows), pruned_until)


async def note_pruning(transaction: Transaction, queue_id: str, until: datetime) -> None:
    """Commit this before deleting rows that were submitted up to this time."""
    await state.move_forward(transaction, _scope(queue_id), _PRUNED_NOTE, until.replace(tzinfo=UTC))


def _scope(queue_id: str) -> dict[str, str]:
    return {"consumer_name": state.SHARED_OWNER, "queue_id": queue_id}
