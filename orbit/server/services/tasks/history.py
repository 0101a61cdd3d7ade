"""The history of a task's attempts: outcomes, results, decisions, and late reports."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.history import AttemptPage, AttemptRecord, EvidenceRecord
from orbit.protocol.json.values import format_time
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.records import history as sql
from orbit.server.services.responses import fitting, named, page_of, shown
from orbit.server.services.tasks import read as task_service

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.access import Caller


async def list_attempts(platform: Platform, caller: Caller, task_id: str, after: str | None, limit: int) -> AttemptPage:
    """Return one page of a task's attempts, oldest first, with at most `limit` attempts and `Limits.history_bytes`.

    `after` is the `next` of the previous page. The caller's permission was already checked. Raises ApiError NOT_FOUND
    or PERMISSION_DENIED, and InvalidValue for an invalid `after`. Safe to cancel.
    """

    async def work(tx: Transaction) -> AttemptPage:
        await task_service.check_owner(tx, caller, task_id)
        start = 0
        if after is not None:
            place = await tx.fetch_one(sql.PLACE, {"attempt_id": after, "task_id": task_id})
            if place is None:
                raise InvalidValue("after", "must be the next of a page of this task")
            start = place[0]
        sizes = await tx.fetch(sql.SIZES, {"task_id": task_id, "after": start, "page": limit + 1})
        count = fitting((size for _, size in sizes[:limit]), platform.limits.history_bytes)
        chosen, more = page_of([attempt_id for attempt_id, _ in sizes], count, str)
        if not chosen:
            return AttemptPage(attempts=[])
        rows = await tx.fetch(sql.ATTEMPTS, {"attempt_ids": chosen})
        reports = await tx.fetch(sql.EVIDENCE, {"attempt_ids": chosen, "shown": platform.limits.evidence_shown})
        late = named(sql.EVIDENCE_COLUMNS, reports)
        return AttemptPage(attempts=[_record(row, late) for row in named(sql.ATTEMPT_COLUMNS, rows)], next=more)

    return await platform.read(work)


def _record(row: dict[str, Any], reports: Iterable[dict[str, Any]]) -> AttemptRecord:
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
