"""Count a queue's tasks that have not ended, for each kind, and read the sums and the causes of those that have."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import Counter
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from msgspec import UNSET
from msgspec.structs import replace

from orbit.mysql.statement import with_names
from orbit.protocol.celery import ANNOUNCEMENTS
from orbit.protocol.http import due
from orbit.protocol.http.search import COUNTED, KindFigures, PeriodFigures, TaskFigures
from orbit.protocol.json.values import format_time
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records import causes, sums
from orbit.server.records.schedules import CLOCK
from orbit.server.records.tables import task_sums, tasks

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.transaction import Transaction

_KINDS_MOST: Final = 1000
_KIND: Final = ("handler", "handler_version", "payload_version")
_IN_QUEUE: Final = f"FROM {tasks} FORCE INDEX (ix_tasks_dispatch) WHERE queue_id = $queue_id"
_WAITING: Final = f"{_IN_QUEUE} AND state = 'WAITING'"
_OF_KIND: Final = f"SELECT available_at {_WAITING} AND " + " AND ".join(f"{name} = ${name}" for name in _KIND)
# With constants for all columns before the time, MySQL skips the tasks on its other side, unless they have a key.
_WITHOUT_KEY: Final = f"{_OF_KIND} AND concurrency_key IS NULL AND priority IN {tuple(range(PRIORITY_MAX + 1))}"

KINDS: Final = with_names(
    f"SELECT /*+ MAX_EXECUTION_TIME(2000) */ DISTINCT queue_id, state, {', '.join(_KIND)}"
    f" {_WAITING} LIMIT {_KINDS_MOST}"
)
DUE: Final = with_names(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ COUNT(*) FROM (
        ({_WITHOUT_KEY} AND available_at <= $now LIMIT {due.COUNTED})
        UNION ALL ({_OF_KIND} AND concurrency_key IS NOT NULL LIMIT {due.COUNTED})
    ) AS found WHERE available_at <= $now
    """
)
WAITING: Final = with_names(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ COUNT(*), COALESCE(SUM(available_at > $now), 0), MIN(available_at) FROM (
        ({_WITHOUT_KEY} AND available_at <= $now LIMIT {COUNTED})
        UNION ALL ({_WITHOUT_KEY} AND available_at > $now LIMIT {COUNTED})
        UNION ALL ({_OF_KIND} AND concurrency_key IS NOT NULL LIMIT {COUNTED})
    ) AS found
    """
)
RUNNING: Final = with_names(
    f"SELECT {', '.join(_KIND)}, COUNT(*) FROM"
    f" (SELECT {', '.join(_KIND)} {_IN_QUEUE} AND state IN ('LEASED', 'RUNNING') LIMIT {COUNTED}) AS found"
    f" GROUP BY {', '.join(_KIND)}"
)
ENDED: Final = with_names(
    f"SELECT /*+ MAX_EXECUTION_TIME(2000) */ begins_at, state = 'SUCCEEDED' AS good, SUM(ended) FROM {task_sums}"
    " WHERE period_s = $period_s AND begins_at >= $first AND queue_id = $queue_id AND state <> 'CANCELLED'"
    f" AND handler NOT IN {tuple(sorted(ANNOUNCEMENTS))} GROUP BY begins_at, good"
)
NOT_SUMMED: Final = with_names(
    "SELECT MIN(updated_at), COUNT(*) FROM ("
    f"SELECT updated_at, handler FROM {tasks} FORCE INDEX (ix_tasks_listed) WHERE queue_id = $queue_id"
    " AND application_id = $application_id AND state = $state AND updated_at >= $since"
    f" ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC LIMIT {COUNTED}"
    f") AS newest WHERE handler NOT IN {tuple(sorted(ANNOUNCEMENTS))} GROUP BY LEFT(updated_at, 16)"
)
"""The sums stay a minute behind, and further while no worker runs. This counts the rest by minute."""

_Ended: TypeAlias = tuple[datetime, bool, int]
"""A time, whether the tasks have succeeded, and their number."""


async def read(tx: Transaction, queue_id: str, application_id: str) -> TaskFigures:
    """Read the figures, with one statement for each kind that has waiting tasks."""
    ((now,),) = await tx.fetch(CLOCK)
    kinds: dict[tuple[str, ...], KindFigures] = {}
    waiting = await _waiting_kinds(tx, queue_id)
    asked = [(WAITING, {"queue_id": queue_id, "now": now, **kind}) for kind in waiting]
    for kind, answer in zip(waiting, await tx.together(*asked) if asked else [], strict=True):
        ((count, delayed, first),) = answer.rows
        ready = count - int(delayed)
        kinds[tuple(kind.values())] = KindFigures(
            **kind,
            due=min(ready, COUNTED),
            delayed=min(int(delayed), COUNTED),
            due_since=format_time(first) if ready else UNSET,
        )
    for *values, count in await tx.fetch(RUNNING, {"queue_id": queue_id}):
        none = KindFigures(**dict(zip(_KIND, values, strict=True)))
        kinds[tuple(values)] = replace(kinds.get(tuple(values), none), running=count)
    # The sums come first, so that nothing is counted twice if they move on meanwhile.
    summed = {window: await _summed(tx, queue_id, window, now) for window in sums.PERIODS}
    rest = await _not_summed(tx, queue_id, application_id, sums.first_period("day", now))
    hour, day = (_periods(window, now, [*summed[window], *rest]) for window in ("hour", "day"))
    failed = await causes.count(tx, queue_id, application_id, only_open=True)
    return TaskFigures(kinds=list(kinds.values()), hour=hour, day=day, causes=failed)


async def count_due(tx: Transaction, queue_id: str) -> due.DueTasks:
    """Count the tasks that a worker could take now, with one statement for each kind. It only reads an index."""
    ((now,),) = await tx.fetch(CLOCK)
    kinds = []
    for kind in await _waiting_kinds(tx, queue_id):
        ((number,),) = await tx.fetch(DUE, {"queue_id": queue_id, "now": now, **kind})
        if number:
            kinds.append(due.DueCount(**kind, count=min(number, due.COUNTED)))
    return due.DueTasks(kinds=kinds)


async def _waiting_kinds(tx: Transaction, queue_id: str) -> list[dict[str, Any]]:
    return [dict(zip(_KIND, row[2:], strict=True)) for row in await tx.fetch(KINDS, {"queue_id": queue_id})]


async def _summed(tx: Transaction, queue_id: str, window: str, now: datetime) -> list[_Ended]:
    values: dict[str, Any] = {
        "period_s": sums.PERIODS[window][0],
        "first": sums.first_period(window, now),
        "queue_id": queue_id,
    }
    return [(begins_at, bool(good), int(number)) for begins_at, good, number in await tx.fetch(ENDED, values)]


async def _not_summed(tx: Transaction, queue_id: str, application_id: str, first: datetime) -> list[_Ended]:
    found: list[_Ended] = []
    for state in ("SUCCEEDED", "FAILED", "NEEDS_REVIEW"):
        stream = {"queue_id": queue_id, "application_id": application_id, "state": state}
        watermark = await tx.fetch_one(sums.WATERMARK, {"name": " ".join(stream.values())})
        rows = await tx.fetch(NOT_SUMMED, {**stream, "since": max(first, watermark[0]) if watermark else first})
        found += [(at, state == "SUCCEEDED", number) for at, number in rows]
    return found


def _periods(window: str, now: datetime, ended: Iterable[_Ended]) -> list[PeriodFigures]:
    (period_s, count), first = sums.PERIODS[window], sums.first_period(window, now)
    length = timedelta(seconds=period_s)
    numbers: Counter[tuple[int, bool]] = Counter()
    for at, is_good, number in ended:
        numbers[(at - first) // length, is_good] += number
    return [
        PeriodFigures(
            begins_at=format_time(first + place * length), succeeded=numbers[place, True], failed=numbers[place, False]
        )
        for place in range(count)
    ]
