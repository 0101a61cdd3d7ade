"""Declare, show, pause, run and delete the schedules of a caller's application and queue.

The caller's permissions were already checked. Each function raises ApiError and the errors of `LanePool.run`, and can
be repeated after an unconfirmed COMMIT or a cancellation. Each change is recorded in the audit.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http.schedules import (
    DeclareSchedule,
    Schedule,
    ScheduleDeleted,
    SchedulePage,
    ScheduleSummary,
    Skipped,
    TaskTemplate,
)
from orbit.protocol.http.tasks import TaskAccepted
from orbit.protocol.json.values import format_time, new_id
from orbit.server.decide import schedule as decide
from orbit.server.decide.kept_keys import RUN
from orbit.server.offload import offload
from orbit.server.records import names
from orbit.server.records import schedules as sql
from orbit.server.records.ledger import Ledger
from orbit.server.services import audit
from orbit.server.services.access import check_queue, not_found
from orbit.server.services.kept_keys import check_run
from orbit.server.services.operations import Operation, once
from orbit.server.services.responses import named, page_of, shown
from orbit.server.services.schedules.fire import open_tasks, task_of
from orbit.server.services.tasks import read

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json.strict import Value
    from orbit.protocol.trace import TraceContext
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

Row = dict[str, Any]
S = TypeVar("S", bound=ScheduleSummary)

_TIMING: Final = ("cron", "zone", "every_ms")
_DEFINITION: Final = (*_TIMING, "catch_up", "catch_up_limit", "overlap", "handler", "template_sha256")
_NEXT_TIMES: Final = 5


class Only(StrEnum):
    """A limit on what a declaration may do."""

    CREATE = "create"
    UPDATE = "update"


async def declare(
    platform: Platform, caller: Caller, name: str, request: DeclareSchedule, payload: Value, *, only: Only | None
) -> tuple[Schedule, bool]:
    """Create a schedule or replace its definition, and say whether it is new. Also raises InvalidValue."""
    await check_queue(platform, caller, request.task.queue_id)
    wanted = await offload(len(bytes(request.task.payload)), decide.columns_of, request, payload, platform.limits)

    async def work(tx: Transaction) -> tuple[Row, bool, int]:
        row = await _find(tx, sql.LOCK, caller, name)
        if row is None and only is Only.UPDATE:
            raise not_found("schedule")
        if row is None:
            new = _new(caller, name, wanted, await _now(tx))
            # One creation at a time, for the name and for the limit. The queue's row would hold up every ledger; the
            # namespace's holds up only other creations. It is first in the order of locks, and none is held yet.
            await tx.fetch(names.LOCK_NAMESPACE, {"namespace_id": caller.namespace_id})
            if (row := await _find(tx, sql.LOCK, caller, name)) is None:
                await _create(tx, caller, new, platform.limits.schedules_per_queue)
                return new, True, 0
        if all(row[column] == wanted[column] for column in _DEFINITION):
            return row, False, 0
        if only is Only.CREATE:
            raise ApiError(ErrorCode.STATE_CONFLICT, "a schedule with this name exists, with another definition")
        now, changes = await _now(tx), dict(wanted)
        if any(row[column] != wanted[column] for column in _TIMING):
            changes |= _abandon_due(row, now)
            changes["next_at"] = _first_time(row | wanted | {"next_at": now.replace(microsecond=0)}, now)
        if row["due_at"] is not None:
            changes["due_at"] = max(now, (row | changes)["next_at"])
        changed = await _change(tx, caller, "schedule.update", row, changes | {"updated_at": now})
        return changed, False, changed["skipped_missed"] - row["skipped_missed"]

    row, created, missed = await platform.write(work)
    platform.tally.occurrences.update(missed=missed)
    return _whole(row), created


async def get(platform: Platform, caller: Caller, name: str) -> Schedule:
    """Read a schedule."""
    budget_s = platform.limits.transaction_s
    return _whole(await platform.pool.read(lambda tx: _existing(tx, sql.READ, caller, name), budget_s=budget_s))


async def list_page(platform: Platform, caller: Caller, after: str, limit: int) -> SchedulePage:
    """List the schedules whose names follow `after`."""
    wanted: Row = {"queue_id": caller.queue_id, "application_id": caller.application_id, "after": after}
    found = await platform.read(lambda tx: tx.fetch(sql.LIST, wanted | {"page": limit + 1}))
    rows, more = page_of(named(sql.SUMMARY, found), limit, lambda row: row["name"])
    return SchedulePage(schedules=[_shown(ScheduleSummary, row) for row in rows], next=more)


async def of_queue(tx: Transaction, queue_id: str, after: str = "", count: int = 50) -> list[ScheduleSummary]:
    """List the schedules of all applications in a queue, for operators."""
    found = await tx.fetch(sql.OF_QUEUE, {"queue_id": queue_id, "after": after, "page": count})
    return [_shown(ScheduleSummary, row) for row in named(sql.SUMMARY, found)]


async def set_paused(platform: Platform, caller: Caller, name: str, *, paused: bool) -> ScheduleSummary:
    """Pause or resume a schedule. Times during a pause are neither caught up nor counted."""

    async def work(tx: Transaction) -> tuple[Row, int]:
        row = await _existing(tx, sql.LOCK, caller, name)
        if paused == (row["due_at"] is None):
            return row, 0
        now = await _now(tx)
        if paused:
            action, changes = "schedule.pause", _abandon_due(row, now) | {"due_at": None}
        else:
            action, changes = "schedule.resume", dict.fromkeys(("next_at", "due_at"), _first_time(row, now))
        changed = await _change(tx, caller, action, row, changes | {"updated_at": now})
        return changed, changed["skipped_missed"] - row["skipped_missed"]

    row, missed = await platform.write(work)
    platform.tally.occurrences.update(missed=missed)
    return _shown(ScheduleSummary, row)


async def run(platform: Platform, caller: Caller, key: str, name: str, trace: TraceContext | None) -> TaskAccepted:
    """Submit a schedule's task now, once for each key. The planned times do not change. Also raises InvalidValue."""
    decide.check_run_key(key)
    task_id, digest = new_id(), hashlib.sha256(f"{caller.queue_id} {name}".encode()).hexdigest()

    async def work(tx: Transaction) -> None:
        await check_run(tx, operation)
        ledger = await Ledger.open(tx, platform.wake, caller.queue_id)
        row = await _existing(tx, sql.LOCK, caller, name)
        await ledger.create(replace(task_of(row, key, task_id), trace=trace))
        ledger.wake_queue()
        changes = {"last_task_id": task_id, "last_run_at": max(ledger.now, row["last_run_at"] or ledger.now)}
        if await open_tasks(tx, [row]):  # the schedule must go on waiting for that one
            await _note(tx, caller, "schedule.run", row | changes)
        else:
            await _change(tx, caller, "schedule.run", row, changes)

    operation = Operation(caller=caller, kind=RUN, key=key, content_sha256=digest, resource_id=task_id)
    outcome = await once(platform, operation, work)
    return TaskAccepted(task=await read.get(platform, caller, outcome.resource_id), created=outcome.created)


async def delete(platform: Platform, caller: Caller, name: str) -> ScheduleDeleted:
    """Delete a schedule, but not its tasks."""

    async def work(tx: Transaction) -> ScheduleDeleted:
        if (row := await _find(tx, sql.LOCK, caller, name)) is not None:
            await tx.execute(sql.DELETE, {"schedule_id": row["schedule_id"]})
            await _note(tx, caller, "schedule.delete", row)
        return ScheduleDeleted(deleted=row is not None)

    return await platform.write(work)


def _new(caller: Caller, name: str, wanted: Row, now: datetime) -> Row:
    row: Row = {
        **dict.fromkeys(sql.COLUMNS),
        **wanted,
        "schedule_id": new_id(),
        "namespace_id": caller.namespace_id,
        "application_id": caller.application_id,
        "queue_id": caller.queue_id,
        "name": name,
        "next_at": now.replace(microsecond=0),
        "skipped_missed": 0,
        "skipped_overlap": 0,
        "created_at": now,
        "updated_at": now,
    }
    return row | dict.fromkeys(("next_at", "due_at"), _first_time(row, now))


async def _create(tx: Transaction, caller: Caller, row: Row, most: int) -> None:
    ((count,),) = await tx.fetch(sql.COUNT, {"queue_id": caller.queue_id})
    if count >= most:
        raise ApiError(ErrorCode.RESOURCE_EXHAUSTED, f"a queue can have at most {most} schedules")
    await tx.execute(sql.INSERT.of([row]))
    await _note(tx, caller, "schedule.create", row)


def _first_time(row: Row, now: datetime) -> datetime:
    """Return where a schedule goes on. No occurrence comes again, even if the database's clock has gone back."""
    return decide.rule_of(row).after(max(now, row["last_run_at"] or now))


def _abandon_due(row: Row, now: datetime) -> Row:
    """Return the changes that count as missed what is due, but has no task yet: for cron, at most WALK times."""
    missed = 0
    if row["due_at"] is not None:
        with suppress(InvalidValue):  # a schedule whose zone is gone can still be paused and repaired
            times, _ = decide.due_times(decide.rule_of(row), row["next_at"], now)
            missed = len(times)
    return {"skipped_missed": row["skipped_missed"] + missed, "last_error": None, "catch_up_until": None}


async def _now(tx: Transaction) -> datetime:
    """Read the time. After the lock, it is later than every occurrence that has a task, also of a deleted schedule."""
    now: datetime = (await tx.fetch(sql.CLOCK))[0][0]
    return now


async def _find(tx: Transaction, statement: Statement, caller: Caller, name: str) -> Row | None:
    key = {"queue_id": caller.queue_id, "application_id": caller.application_id, "name": name}
    return next(iter(named(sql.COLUMNS, await tx.fetch(statement, key))), None)


async def _existing(tx: Transaction, statement: Statement, caller: Caller, name: str) -> Row:
    if (row := await _find(tx, statement, caller, name)) is None:
        raise not_found("schedule")
    return row


async def _change(tx: Transaction, caller: Caller, action: str, row: Row, changes: Row) -> Row:
    await tx.execute(sql.UPDATE.of([changes | {"schedule_id": row["schedule_id"]}]))
    await _note(tx, caller, action, row | changes)
    return row | changes


async def _note(tx: Transaction, caller: Caller, action: str, row: Row) -> None:
    details = {column: row[column] for column in ("name", "last_task_id", *_DEFINITION)}
    await audit.note(tx, caller, action, row["schedule_id"], details)


def _shown(kind: type[S], row: Row, **more: Any) -> S:
    paused, skipped = row["due_at"] is None, Skipped(missed=row["skipped_missed"], overlap=row["skipped_overlap"])
    return shown(kind, row | {"next_at": None} if paused else row, paused=paused, skipped=skipped, **more)


def _whole(row: Row) -> Schedule:
    times = [] if row["due_at"] is None else [row["next_at"]]
    with suppress(InvalidValue):  # `last_error` has the reason
        while 0 < len(times) < _NEXT_TIMES:
            times.append(decide.rule_of(row).after(times[-1]))
    template = msgspec.json.decode(row["template"], type=TaskTemplate)
    return _shown(Schedule, row, task=template, next_times=[format_time(moment) for moment in times])
