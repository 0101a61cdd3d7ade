"""The facts that tell whether a row may stand for a task that Orbit had before the row was written.

`receiver.outbox.reused_keys` decides with them about the row, and `receiver.core.setup.lost_orders` about that task's
result. Stored rows have the text KEY_REUSED, so it may not change.
"""

from __future__ import annotations

from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from receiver.core.records import state
from receiver.core.records.access import sql
from receiver.core.records.outbox.states import MAY_EXIST, RowState, is_derived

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
_WITHOUT_TASK: Final = sql(
    "SELECT operation_key, state, reason, created_at FROM receiver_outbox FORCE INDEX (PRIMARY)"
    " WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '') AND task_id IS NULL"
)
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


def query_rows_without_task(queue_id: str, keys: Iterable[str | None]) -> list[BoundStatement]:
    """Return the query for `parse_rows_without_task`, or none. A derived key always means the same task."""
    own_keys = [key for key in keys if key is not None and not is_derived(key)]
    return [(_WITHOUT_TASK, {"queue_id": queue_id, "keys": own_keys})] if own_keys else []


def parse_rows_without_task(answers: Sequence[Answer]) -> list[RowWithoutTask]:
    """A discarded row keeps its reason, so its key still counts as reused."""
    found = []
    for key, row_state, reason, written_at in (row for answer in answers for row in answer.rows):
        is_reused = reason == KEY_REUSED or (reason or "").startswith(ErrorCode.IDEMPOTENCY_CONFLICT)
        if is_reused or (row_state == RowState.WAITING and reason != MAY_EXIST):
            found.append(RowWithoutTask(key, is_reused, written_at))
    return found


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
