"""Count a queue's tasks that have not ended, for each kind, and read the sums and the causes of those that have."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from typing import TYPE_CHECKING, Final

from msgspec import UNSET
from msgspec.structs import replace

from orbit.mysql.statement import with_names
from orbit.protocol.celery import ANNOUNCEMENTS
from orbit.protocol.http.search import COUNTED, KindFigures, PeriodFigures, TaskFigures
from orbit.protocol.json.values import format_time
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records import causes, due, sums
from orbit.server.records.schedules import CLOCK
from orbit.server.records.tables import task_sums, tasks

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Transaction

_KIND: Final = ("handler", "handler_version", "payload_version")
_IN_QUEUE: Final = f"FROM {tasks} FORCE INDEX (ix_tasks_dispatch) WHERE queue_id = $queue_id"
_OF_KIND: Final = f"SELECT available_at {_IN_QUEUE} AND state = 'WAITING' AND " + " AND ".join(
    f"{name} = ${name}" for name in _KIND
)
_WITHOUT_KEY: Final = f"{_OF_KIND} AND concurrency_key IS NULL AND priority IN {tuple(range(PRIORITY_MAX + 1))}"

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


async def read(tx: Transaction, queue_id: str, application_id: str) -> TaskFigures:
    """Read the figures, with one statement for each kind that has waiting tasks."""
    ((now,),) = await tx.fetch(CLOCK)
    kinds: dict[tuple[str, ...], KindFigures] = {}
    waiting = [dict(zip(_KIND, row[2:], strict=True)) for row in await tx.fetch(due.KINDS, {"queue_id": queue_id})]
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
    hour, day = [await _periods(tx, queue_id, window, now) for window in ("hour", "day")]
    failed = await causes.count(tx, queue_id, application_id, only_open=True)
    return TaskFigures(kinds=list(kinds.values()), hour=hour, day=day, causes=failed)


async def _periods(tx: Transaction, queue_id: str, window: str, now: datetime) -> list[PeriodFigures]:
    (period_s, count), first = sums.PERIODS[window], sums.first_period(window, now)
    rows = await tx.fetch(ENDED, {"period_s": period_s, "first": first, "queue_id": queue_id})
    ended = Counter({(begins_at, bool(good)): int(number) for begins_at, good, number in rows})
    return [
        PeriodFigures(begins_at=format_time(at), succeeded=ended[at, True], failed=ended[at, False])
        for at in (first + timedelta(seconds=period_s * place) for place in range(count))
    ]
