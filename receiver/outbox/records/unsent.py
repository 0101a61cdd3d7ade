"""Read rows of the outbox together with details from their requests, for the task lists of the dashboard and commands.

Orbit does not know a task until the relay has submitted it, so the lists take such tasks from here.

The rows of the receiver's queue (`$queue_id`) have one of two values in the column `queue_id`: that id, or an empty
text if the row names no queue. A query by state reads only one of them, `$of_queue`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.protocol.celery import ANNOUNCEMENTS, ID_LABEL, PAYLOAD_VERSION, call_in
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_time
from receiver.core.records.access import RowReader, sql
from receiver.core.records.outbox.rows import ENTRY_COLUMNS, OutboxEntry, parse_entry
from receiver.core.records.outbox.states import NO_QUEUE, REQUEST_TEXT, RowState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement
    from orbit.protocol.http.celery import CeleryCall

MAX_ROWS_SEARCHED: Final = 1000
"""Celery's task ids have no index here, so a search only reads this many of the newest rows."""
_SMALL_REQUEST_BYTES: Final = 8192

# A large request comes without its arguments.
_SHORTENED_REQUEST: Final = (
    f"CAST(IF(request_bytes <= {_SMALL_REQUEST_BYTES}, {REQUEST_TEXT}, IF(JSON_VALID({REQUEST_TEXT}),"
    f" JSON_REMOVE({REQUEST_TEXT},"
    f""" IF(LOCATE('"payload_version":"{PAYLOAD_VERSION}"', request), '$.payload.body', '$.payload')), ''))"""
    " AS BINARY)"
)
_IS_FOR_QUEUE: Final = "queue_id IN ($queue_id, '') AND COALESCE(chosen_queue_id, $queue_id) = $queue_id"
_BY_STATE: Final = (
    "SELECT operation_key, queue_id, due_at FROM receiver_outbox FORCE INDEX (by_state)"
    " WHERE state = $state AND queue_id = $of_queue"
)
_JOIN_FULL_ROWS: Final = "STRAIGHT_JOIN receiver_outbox FORCE INDEX (PRIMARY) USING (operation_key, queue_id, due_at)"

PAGE: Final = sql(
    f"SELECT {_SHORTENED_REQUEST}, {ENTRY_COLUMNS} FROM ({_BY_STATE}"
    " AND ($at IS NULL OR due_at < $at OR due_at = $at AND operation_key < $key)"
    f" ORDER BY due_at DESC, operation_key DESC LIMIT $most) AS newest {_JOIN_FULL_ROWS}"
    " ORDER BY due_at DESC, operation_key DESC"
)
NEXT_TO_SEND: Final = sql(
    f"SELECT {_SHORTENED_REQUEST}, {ENTRY_COLUMNS} FROM ({_BY_STATE}"
    f" ORDER BY due_at LIMIT {MAX_ROWS_SEARCHED}) AS oldest {_JOIN_FULL_ROWS}"
    f" WHERE handler NOT IN {tuple(sorted(ANNOUNCEMENTS))} LIMIT $most"
)
BY_KEYS: Final = sql(
    f"SELECT {_SHORTENED_REQUEST}, {ENTRY_COLUMNS} FROM receiver_outbox FORCE INDEX (PRIMARY)"
    f" WHERE operation_key IN ($keys) AND {_IS_FOR_QUEUE}"
)
KEYS_CONTAINING_TEXT: Final = sql(
    f"SELECT /*+ MAX_EXECUTION_TIME(2000) */ operation_key FROM ({_BY_STATE}"
    f" ORDER BY due_at DESC LIMIT {MAX_ROWS_SEARCHED})"
    f" AS newest {_JOIN_FULL_ROWS} WHERE LOCATE(CAST($member AS BINARY), CAST(request AS BINARY))"
    " ORDER BY due_at DESC LIMIT 20"
)


class _Request(msgspec.Struct):
    """Each field has a default, because somebody may have damaged the row."""

    handler_version: str = ""
    payload_version: str = ""
    payload: msgspec.Raw = msgspec.Raw()
    labels: dict[str, str] = {}
    delay_ms: int = 0
    not_before: str = ""


class UnsentTask(NamedTuple):
    """A row of the outbox. `call` describes the call of a Celery task, and is None for any other task.

    `due_at` is when the task may start, computed from its request. It is not the column of that name.
    """

    entry: OutboxEntry
    handler_version: str
    payload_version: str
    labels: dict[str, str]
    call: CeleryCall | None
    due_at: datetime

    @property
    def is_machinery(self) -> bool:
        """Whether it is an internal task that only reports another task's outcome to Celery.

        A blocked one does not count, because it stands for the callback of a chord, which users want to see.
        """
        return self.entry.handler in ANNOUNCEMENTS and self.entry.state in {RowState.WAITING, RowState.SUBMITTED}


class UnsentTasks:
    """Reads the rows of one queue. Safe to cancel.

    The methods raise NotCommitted if a query fails. They find no rows if the table is missing or may not be read.
    """

    def __init__(self, lanes: Lane | LanePool, queue_id: str, budget_s: float) -> None:
        self._rows = RowReader(lanes, {"queue_id": queue_id}, budget_s)
        self.queue_ids = (queue_id, NO_QUEUE)

    async def page(
        self, state: RowState, of_queue: str, after: tuple[datetime, str] | None, most: int
    ) -> list[UnsentTask]:
        """Return up to `most` rows, roughly newest first. `after` has the columns `due_at` and key of the last row."""
        at, key = after or (None, "")
        return await self._read(PAGE, state=state.value, of_queue=of_queue, at=at, key=key, most=most)

    async def next_to_send(self, of_queue: str, most: int) -> list[UnsentTask]:
        return await self._read(NEXT_TO_SEND, state=RowState.WAITING.value, of_queue=of_queue, most=most)

    async def find_by_keys(self, keys: Sequence[str]) -> list[UnsentTask]:
        return await self._read(BY_KEYS, keys=list(keys))

    async def with_celery_id(self, celery_id: str) -> UnsentTask | None:
        label_json = msgspec.json.encode({ID_LABEL: celery_id}).decode()[1:-1]
        for state in (RowState.WAITING, RowState.REFUSED, RowState.DISCARDED):
            for of_queue in self.queue_ids:
                keys = await self._rows.fetch(
                    KEYS_CONTAINING_TEXT, state=state.value, of_queue=of_queue, member=label_json
                )
                for task in await self.find_by_keys([key for (key,) in keys]):
                    if task.labels.get(ID_LABEL) == celery_id and not task.is_machinery:
                        return task
        return None

    async def _read(self, statement: Statement, **parameters: Parameter) -> list[UnsentTask]:
        return [_parse_row(*row) for row in await self._rows.fetch(statement, **parameters)]


def _parse_row(text: bytes | None, *columns: Any) -> UnsentTask:
    entry = parse_entry(columns)
    created_at = entry.created_at.replace(tzinfo=UTC)
    try:
        request = msgspec.json.decode(text or b"", type=_Request)
        delayed = created_at + timedelta(milliseconds=request.delay_ms)
        due_at = max(created_at, parse_time(request.not_before, "not_before")) if request.not_before else delayed
    except (msgspec.MsgspecError, InvalidValue, OverflowError, RecursionError, UnicodeError):
        request, due_at = _Request(), created_at
    is_celery = request.payload_version == PAYLOAD_VERSION
    call = call_in(bytes(request.payload).decode(errors="replace")) if is_celery else None
    return UnsentTask(entry, request.handler_version, request.payload_version, request.labels, call, due_at)
