"""Turn due occurrences into tasks. Every node does this; they skip each other's locked rows.

The ledger creates a task in the transaction that moves its schedule on, so after any failure both have happened or
neither. This needs no receipt, so queues can have schedules of the same name. An occurrence that already has a task
gets no second one; see `services.tasks.backfill`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.errors import DatabaseError, Kind, NotCommitted, Stage, classify_application, log_fields
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.schedules import Overlap
from orbit.protocol.http.tasks import OVER, SubmitTask
from orbit.protocol.json.values import format_time, new_ids
from orbit.runtime.logs import get_logger
from orbit.server.decide import schedule as decide
from orbit.server.records import schedules as sql
from orbit.server.records.ledger import Ledger, NewTask
from orbit.server.services.responses import named
from orbit.server.wake import schedules_key

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform

_log: Final = get_logger(__name__)

_PAGE: Final = 1_000
_BATCH: Final = 250
"""The most schedules, and the most tasks, in one transaction."""
_BATCH_BYTES: Final = 1024 * 1024
_SIDE_BY_SIDE: Final = 2
"""The database writes one batch while this process prepares another."""
_LAST_ERROR_LENGTH: Final = 255
_NO_FAULT_OF_A_ROW: Final = frozenset({Kind.RETRY, Kind.RECONNECT, Kind.UNCONFIRMED})
_REST_S: Final = 3_600.0
_LOCKED_S: Final = 0.25
_OUTAGE_S: Final = 2.0


@dataclass(slots=True)
class _Obstacles:
    """What one call of `fire_due` has met: queues whose row is locked, and a failure of the whole server."""

    locked: set[str] = field(default_factory=set)
    outage: DatabaseError | None = None


def task_of(row: Mapping[str, Any], key: str, task_id: str) -> NewTask:
    """Return a task of a schedule. Its template has passed the checks of a submission."""
    return NewTask(
        task_id=task_id,
        namespace_id=row["namespace_id"],
        application_id=row["application_id"],
        request=msgspec.json.decode(row["template"], type=SubmitTask),
        key=key,
    )


async def keep_firing(platform: Platform) -> None:
    """Fire schedules until cancelled. It asks the database only after the poller has seen that one is nearly due."""
    wait_s = _REST_S
    with platform.wake.watch(schedules_key()) as watch:
        while True:
            await watch.wait(wait_s)
            watch.arm()
            try:
                wait_s = await fire_due(platform)
            except DatabaseError:
                await asyncio.sleep(_OUTAGE_S)  # the poller would end a wait on the watch
                wait_s = _REST_S  # the sweeper reports outages


async def fire_due(platform: Platform) -> float:
    """Give one page of due schedules a turn. Return the seconds until the next call. Raises DatabaseError."""
    met, wait_s = _Obstacles(), _REST_S
    while True:
        known = len(met.locked)
        wait_s = min(wait_s, await _fire_page(platform, met))
        if met.outage is not None:
            raise met.outage
        # The schedules of a locked queue may have filled the page, so it is read again without them.
        if len(met.locked) == known:
            return min(wait_s, _LOCKED_S) if met.locked else wait_s


async def _fire_page(platform: Platform, met: _Obstacles) -> float:
    upcoming = await platform.read(
        lambda tx: tx.fetch(sql.UPCOMING, {"page": _PAGE, "left_out": list(met.locked) or [""]})
    )
    batches = _batches(
        [(schedule_id, queue_id, size) for schedule_id, queue_id, size, due_at, now in upcoming if due_at <= now]
    )

    async def take_batches() -> int:
        return sum([await _fire(platform, met, *batch) for batch in batches])

    async with asyncio.TaskGroup() as group:
        moved = [group.create_task(take_batches()) for _ in range(_SIDE_BY_SIDE)]
    if any(firing.result() for firing in moved):
        return 0
    return next(((due_at - now).total_seconds() for *_, due_at, now in upcoming if due_at > now), _REST_S)


def _batches(due: Sequence[tuple[str, str, int]]) -> Iterator[tuple[str, list[str]]]:
    filling: dict[str, list[str]] = {}
    sizes: Counter[str] = Counter()
    for schedule_id, queue_id, size in due:
        filling.setdefault(queue_id, []).append(schedule_id)
        sizes[queue_id] += size
        if len(filling[queue_id]) == _BATCH or sizes[queue_id] >= _BATCH_BYTES:
            del sizes[queue_id]
            yield queue_id, filling.pop(queue_id)
    yield from filling.items()


def _is_outage(error: DatabaseError) -> bool:
    """Return whether the server takes no connection, or lacks a resource that a smaller batch would also need."""
    opening = isinstance(error, NotCommitted) and error.stage is Stage.OPENING
    return opening or classify_application(error.errno) is Kind.BACK_OFF


async def _fire(platform: Platform, met: _Obstacles, queue_id: str, ids: Sequence[str]) -> int:
    """Return how many of these schedules have moved on. A batch that fails is halved until the cause is alone."""
    if met.outage or queue_id in met.locked:
        return 0
    try:
        turns = await platform.write(lambda tx: _take_turns(platform, met, tx, queue_id, ids))
    except DatabaseError as error:
        met.outage = error if _is_outage(error) else met.outage
        if met.outage or error.errno is None or error.kind in _NO_FAULT_OF_A_ROW:
            _log.warning("schedules delayed", **log_fields(error))
            return 0
        reason = f"the task was not stored: {error}"[:_LAST_ERROR_LENGTH]
    except InvalidValue as error:
        reason = str(error)
    except Exception as error:  # noqa: BLE001 - it must not stop other schedules; its text could show a payload
        reason = f"the task could not be made: {type(error).__name__}"
    else:
        for turn in turns:
            platform.tally.occurrences.update(submitted=len(turn.run), missed=turn.missed, overlap=turn.overlap)
        return len(turns)
    if half := len(ids) // 2:
        return await _fire(platform, met, queue_id, ids[:half]) + await _fire(platform, met, queue_id, ids[half:])
    _log.warning("schedule failed", schedule_id=ids[0], queue_id=queue_id, reason=reason)
    with suppress(DatabaseError):  # it stays due, which the poller notices
        await platform.write(lambda tx: tx.execute(sql.POSTPONE, {"id": ids[0], "last_error": reason}))
    return 0


async def _take_turns(
    platform: Platform, met: _Obstacles, tx: Transaction, queue_id: str, ids: Sequence[str]
) -> list[decide.Turn]:
    if not await tx.fetch(sql.TRY_QUEUE, {"queue_id": queue_id}):
        met.locked.add(queue_id)
        return []
    lock = sql.LOCK_FREE, {"schedule_ids": ids}
    ledger, (locked,) = await Ledger.open_with(tx, platform.wake, queue_id, then=[lock])
    rows = [row for row in named(sql.COLUMNS, locked.rows) if row["due_at"] <= ledger.now]
    busy = await open_tasks(tx, rows)
    # Tasks of the same time are started in the order of their ids.
    task_ids = sorted(new_ids(_BATCH), reverse=True)
    turns = list(_turns_that_fit(rows, ledger.now, busy))
    keys = [_key_of(row, planned) for row, turn in turns for planned in turn.run]
    found = await tx.fetch(sql.OCCURRENCES, {"queue_id": queue_id, "keys": keys}) if keys else ()
    backfills = {(key, application_id, handler): task_id for key, application_id, handler, task_id in found}
    for row, turn in turns:
        changed = {
            "schedule_id": row["schedule_id"],
            "next_at": turn.next_at,
            "due_at": turn.due_at,
            "catch_up_until": turn.catch_up_until,
            "last_error": None,
            "skipped_missed": row["skipped_missed"] + turn.missed,
            "skipped_overlap": row["skipped_overlap"] + turn.overlap,
        }
        for planned in turn.run:
            key = _key_of(row, planned)
            if (task_id := backfills.get((key, row["application_id"], row["handler"]))) is None:
                task_id = task_ids.pop()
                await ledger.create(task_of(row, key, task_id))
                ledger.wake_queue()
            changed |= {"last_task_id": task_id, "last_run_at": planned}
        ledger.batch.add(sql.UPDATE, changed)
    return [turn for _, turn in turns]


def _turns_that_fit(
    rows: Sequence[Mapping[str, Any]], now: datetime, busy: Mapping[str, datetime]
) -> Iterator[tuple[Mapping[str, Any], decide.Turn]]:
    """Yield the schedules that one transaction has room for, the longest due first, each with its turn."""
    count = size = walked = 0
    for row in sorted(rows, key=lambda schedule: schedule["due_at"]):
        room = min(_BATCH - count, 1 + (_BATCH_BYTES - size) // row["template_bytes"])
        if room <= 0 or walked >= decide.WALK:
            return
        turn = decide.turn(row, now, busy_since=busy.get(row["last_task_id"]), room=room)
        yield row, turn
        count += len(turn.run)
        size += len(turn.run) * row["template_bytes"]
        walked += turn.walked


def _key_of(row: Mapping[str, Any], planned: datetime) -> str:
    return f"{row['name']}@{format_time(planned)}"


async def open_tasks(tx: Transaction, rows: Sequence[Mapping[str, Any]]) -> dict[str, datetime]:
    """Return the open tasks that make these schedules skip, with their times of creation. A removed one is over."""
    last = [row["last_task_id"] for row in rows if row["overlap"] == Overlap.SKIP and row["last_task_id"]]
    found = await tx.fetch(sql.TASK_STATES, {"task_ids": last}) if last else ()
    return {task_id: created_at for task_id, state, created_at in found if state not in OVER}
