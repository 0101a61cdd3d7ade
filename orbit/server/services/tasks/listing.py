"""List a queue's tasks by state or key, and the attempts, events and manual changes of a task."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET, Raw

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.history import AttemptPage, AttemptRecord, AuditEntry, AuditPage, EventPage, EvidenceRecord
from orbit.protocol.http.tasks import TaskPage, TaskState, TaskSummary, Uncommitted
from orbit.protocol.json.values import format_time
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.decide.recovery import RETRIED
from orbit.server.records import audit, causes, figures, history, uncommitted, workers
from orbit.server.records import task_reads as sql
from orbit.server.records.keys import labels_of
from orbit.server.services.responses import fitting, named, page_of, shown
from orbit.server.services.tasks import read as task_service

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.causes import TaskCauses
    from orbit.protocol.http.due import DueTasks
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

_EPOCH: Final = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)
_MICROSECOND: Final = timedelta(microseconds=1)
CURSOR: Final = "^0[0-2][0-9a-f]{46}$"
"""A position in a list of tasks: microseconds since 1970 and a task id, in hexadecimal digits.

The first two digits keep the time before the year 8821, so Python can represent every position."""


def parse_cursor(text: str) -> tuple[datetime, str]:
    """Parse the `next` of a page of tasks, which has a time and a task id. Raises InvalidValue."""
    if re.fullmatch(CURSOR.strip("^$"), text) is None:
        raise InvalidValue("after", "must be the `next` of a previous page")
    return _EPOCH + int(text[:16], 16) * _MICROSECOND, text[16:]


def cursor_of(at: datetime, task_id: str) -> str:
    """Write the position that `parse_cursor` reads."""
    return f"{(at - _EPOCH) // _MICROSECOND:016x}{task_id}"


async def list_tasks(
    platform: Platform,
    caller: Caller,
    state: TaskState | None,
    after: tuple[datetime, str] | None,
    limit: int,
    *,
    key: str | None = None,
    since: datetime | None = None,
) -> TaskPage:
    """List the application's tasks in one state on the caller's queue, first the longest in this state.

    With `key`, list the tasks with this key, oldest first, in any state unless one is given. `since` leaves out
    those that have got their state earlier, or with `key` were created earlier.
    A position stays valid if its task changes its state. So a client can process a list page by page. Safe to cancel.
    """
    at, task_id = max(after or (_EPOCH, ""), (_EPOCH if since is None else since.replace(tzinfo=None), ""))
    wanted: dict[str, Any]
    if key is not None:
        statement, order = sql.BY_KEY, "created_at"
        states = [member.value for member in TaskState if state in (None, member)]
        wanted = {"namespace_id": caller.namespace_id, "operation_key": key, "states": states}
    elif state is not None:
        statement, order, wanted = sql.LIST, "updated_at", {"state": state.value}
    else:
        raise InvalidValue("state", "is required")

    async def work(tx: Transaction) -> TaskPage:
        owner = {"queue_id": caller.queue_id, "application_id": caller.application_id}
        found = await tx.fetch(statement, {**owner, **wanted, "at": at, "task_id": task_id, "page": limit + 1})
        rows, more = page_of(named(sql.OUTLINE, found), limit, lambda row: cursor_of(row[order], row["task_id"]))
        return TaskPage(tasks=await summaries(tx, rows), next=more)

    return await platform.read(work)


async def count_causes(platform: Platform, caller: Caller) -> TaskCauses:
    """Count the application's tasks on the caller's queue that need review or have failed. Safe to cancel."""
    return await platform.read(lambda tx: causes.count(tx, caller.queue_id, caller.application_id))


async def count_due(platform: Platform, caller: Caller) -> DueTasks:
    """Count the tasks that a worker on the caller's queue could take now. Safe to cancel."""
    return await platform.read(lambda tx: figures.count_due(tx, caller.queue_id))


async def list_attempts(platform: Platform, caller: Caller, task_id: str, after: str | None, limit: int) -> AttemptPage:
    """Return one page of a task's attempts, oldest first, with at most `limit` attempts and `Limits.history_bytes`.

    `after` is the `next` of the previous page. The caller's permission was already checked. Raises ApiError NOT_FOUND
    or PERMISSION_DENIED, and InvalidValue for an invalid `after`. Safe to cancel.
    """

    async def work(tx: Transaction) -> AttemptPage:
        await task_service.check_owner(tx, caller, task_id)
        start = 0
        if after is not None:
            place = await tx.fetch_one(history.PLACE, {"attempt_id": after, "task_id": task_id})
            if place is None:
                raise InvalidValue("after", "must be the next of a page of this task")
            start = place[0]
        sizes = await tx.fetch(history.SIZES, {"task_id": task_id, "after": start, "page": limit + 1})
        count = fitting((size for _, size in sizes[:limit]), platform.limits.history_bytes)
        chosen, more = page_of([attempt_id for attempt_id, _ in sizes], count, str)
        if not chosen:
            return AttemptPage(attempts=[])
        rows = await tx.fetch(history.ATTEMPTS, {"attempt_ids": chosen})
        reports = await tx.fetch(history.EVIDENCE, {"attempt_ids": chosen, "shown": platform.limits.evidence_shown})
        late = named(history.EVIDENCE_COLUMNS, reports)
        return AttemptPage(
            attempts=[_attempt_record(row, late) for row in named(history.ATTEMPT_COLUMNS, rows)], next=more
        )

    return await platform.read(work)


def _attempt_record(row: dict[str, Any], reports: Iterable[dict[str, Any]]) -> AttemptRecord:
    late = [report for report in reports if report["attempt_id"] == row["attempt_id"]]
    total = late[0]["total"] if late else 0
    return shown(
        AttemptRecord,
        row,
        # An attempt that has ended has no lease, even if the time in the row has not passed yet.
        lease_until=UNSET if row["state"] == AttemptState.ENDED else format_time(row["lease_until"]),
        evidence=[shown(EvidenceRecord, report) for report in late],
        evidence_count=UNSET if total == len(late) else total,
    )


async def list_events(platform: Platform, caller: Caller, task_id: str, after: int, limit: int) -> EventPage:
    """List a task's events with versions higher than `after`, in the same form as consumers get them.

    Few of them have a result, so a page is not much larger than the largest event. Raises ApiError NOT_FOUND or
    PERMISSION_DENIED. Safe to cancel.
    """
    rows = await _past(platform, caller, task_id, history.EVENTS, after=after, limit=limit)
    rows, more = page_of(rows, limit, lambda row: str(row[0]))
    return EventPage(events=[Raw(text.encode()) for _, text in rows], next=more)


async def list_audit(platform: Platform, caller: Caller, task_id: str, after: int, limit: int) -> AuditPage:
    """List the manual changes to a task after the entry with number `after`, oldest first. Like `list_events`."""
    rows = await _past(platform, caller, task_id, audit.PAGE, after=after, limit=limit)
    found = [shown(AuditEntry, row) for row in named(audit.COLUMNS, rows)]
    entries, more = page_of(found, limit, lambda entry: entry.audit_no)
    return AuditPage(entries=entries, next=more)


async def _past(
    platform: Platform, caller: Caller, task_id: str, statement: Statement, *, after: int, limit: int
) -> list[tuple[Any, ...]]:
    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        await task_service.check_owner(tx, caller, task_id)
        return await tx.fetch(statement, {"task_id": task_id, "after": after, "page": limit + 1})

    return await platform.read(work)


async def summaries(tx: Transaction, rows: list[dict[str, Any]]) -> list[TaskSummary]:
    """Add to the rows of tasks what other tables know about their ends and their workers. Safe to cancel."""
    endings = await causes.of_tasks(tx, [row["task_id"] for row in rows if _can_have_cause(row)])
    bodies = await uncommitted.of_tasks(tx, [row["task_id"] for row in rows if row["state"] == TaskState.SUCCEEDED])
    names = await workers.names_by_task(tx, [row["task_id"] for row in rows if row["attempt_count"]])
    return [
        _summary(row, endings.get(row["task_id"]), bodies.get(row["task_id"]), names.get(row["task_id"]))
        for row in rows
    ]


def _can_have_cause(row: dict[str, Any]) -> bool:
    """A success has one if it stands for Celery's retry, which is only possible after an earlier attempt."""
    return row["state"] in RETRIED or (row["state"] == TaskState.SUCCEEDED and row["attempt_count"] > 1)


def _summary(
    row: dict[str, Any], ending: causes.Ending | None, body: Uncommitted | None, worker: str | None
) -> TaskSummary:
    return shown(
        TaskSummary,
        row,
        max_attempts=row["retry_max_attempts"],
        key=row["operation_key"] or UNSET,
        labels=labels_of(row),
        cause=UNSET if ending is None else ending.cause or UNSET,
        retried=UNSET if ending is None or row["state"] not in RETRIED else ending.retry is not None,
        uncommitted=body or UNSET,
        worker=worker or UNSET,
    )
