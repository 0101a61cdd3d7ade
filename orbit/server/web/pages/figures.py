"""Read what the overview shows about causes, handlers and schedules, and arrange it for the template."""

from __future__ import annotations

import math
import shlex
from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.page.charts import Bar, Chart, chart
from orbit.protocol.http.causes import has_place
from orbit.protocol.http.tasks import TaskState
from orbit.server.records import browse, causes, celery, sums
from orbit.server.records.schedules import CLOCK

if TYPE_CHECKING:
    from collections.abc import Collection
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.causes import TaskCause

SOURCES: Final = 20
ENOUGH: Final = 2 * causes.COUNTED
"""Causes are counted for at most SOURCES pairs of queue and application, and for no further one after ENOUGH tasks."""
CAUSES: Final = 15


class Cause(NamedTuple):
    """The tasks of one application in one queue that have the same handler, state and cause."""

    queue_id: str
    application: str
    tasks: TaskCause

    @property
    def command(self) -> str:
        """The command that tells what a retry of the open ones would do."""
        state = [] if self.tasks.state is TaskState.NEEDS_REVIEW else ["--state", self.tasks.state.value]
        exact = [] if has_place(self.tasks.cause) else ["--exact"]
        chosen = ["--handler", self.tasks.handler, "--cause", self.tasks.cause, *exact, *state]
        return shlex.join(["orbit", "task", "retry", "--all", *chosen, "--dry-run"])


async def read_causes(tx: Transaction, to_review: Collection[str]) -> dict[str, Any]:
    """Count by cause: first in the queues `to_review`, and then where a task has failed last."""
    streams = [row for row in await tx.fetch(sums.STREAMS) if row[2] in causes.STATES]
    streams.sort(key=lambda row: (row[0] in to_review and row[2] == TaskState.NEEDS_REVIEW, row[3]), reverse=True)
    sources = list(dict.fromkeys(row[:2] for row in streams))
    found: list[Cause] = []
    capped = False
    for _ in sources[:SOURCES]:
        if sum(cause.tasks.open + cause.tasks.retried for cause in found) >= ENOUGH:
            break
        queue_id, application_id = sources.pop(0)
        ((application,),) = await tx.fetch(browse.APPLICATION, {"id": application_id})
        counted = await causes.count(tx, queue_id, application_id)
        found += [Cause(queue_id, application, group) for group in counted.causes]
        capped |= bool(counted.incomplete)
    found.sort(key=lambda cause: (not cause.tasks.open, cause.tasks.state is TaskState.FAILED, -cause.tasks.open))
    return {
        "shown": found[:CAUSES],
        "names": await celery.names_of_handlers(
            tx, [(cause.queue_id, cause.tasks.handler) for cause in found[:CAUSES]]
        ),
        "more": len(found[CAUSES:]),
        "more_sources": bool(sources),
        "capped": causes.COUNTED if capped else None,
    }


@dataclass
class Window:
    """A handler's tasks of the last hour or day. `periods` counts them by the beginning of their period and state."""

    states: Counter[str] = field(default_factory=Counter)
    periods: Counter[tuple[datetime, str]] = field(default_factory=Counter)
    started: int = 0
    waited_ms: int = 0
    waited_max_ms: int = 0
    ran_ms: int = 0
    ran_max_ms: int = 0

    def add(self, begins_at: datetime, state: str, ended: int, started: int, *times: int) -> None:
        """Add a row of the sums."""
        waited_ms, waited_max_ms, ran_ms, ran_max_ms = times
        self.states[state] += ended
        self.periods[begins_at, state] += ended
        self.started += started
        self.waited_ms += waited_ms
        self.ran_ms += ran_ms
        self.waited_max_ms = max(self.waited_max_ms, waited_max_ms)
        self.ran_max_ms = max(self.ran_max_ms, ran_max_ms)

    def chart(self, window: str, first: datetime) -> Chart:
        """Draw the periods from `first` on. Cancelled tasks are neither good nor bad, so they are left out."""
        length_s, count = sums.PERIODS[window]
        found = self.periods
        bars = [
            Bar(found[at, "SUCCEEDED"], found[at, "FAILED"] + found[at, "NEEDS_REVIEW"], f"{at:%H:%M}")
            for at in (first + timedelta(seconds=length_s * place) for place in range(count))
        ]
        names = ("succeeded", "failed or sent to review")
        return chart(f"Last {window}", bars, begin=f"{first:%H:%M}", unit=f"{length_s // 60} min", names=names)


async def read_handlers(tx: Transaction) -> dict[str, Any]:
    """Read the sums of the hour and the day that end where the nodes have counted to. Without a pass, that is None."""
    finished = await tx.fetch_one(sums.WATERMARK, {"name": sums.FINISHED})
    if finished is None:
        return {"until": None}
    first = {window: sums.first_period(window, finished[0]) for window in sums.PERIODS}
    windows = {length_s: window for window, (length_s, _) in sums.PERIODS.items()}
    rows = await tx.fetch(sums.SHOWN, first)
    shown: dict[tuple[str, str], dict[str, Window]] = {row[1:3]: {window: Window() for window in first} for row in rows}
    for _, queue_id, handler, period_s, *numbers in rows:
        shown[queue_id, handler][windows[period_s]].add(*numbers)
    ((now,),) = await tx.fetch(CLOCK)
    return {
        "until": finished[0],
        "behind_s": 60 * max(1, math.ceil((now - finished[0]).total_seconds() / 60)),
        "first": first,
        "shown": shown,
        "names": await celery.names_of_handlers(tx, shown),
        "more": rows[0][0] - len(shown) if rows else 0,
    }


async def read_schedules(tx: Transaction) -> dict[str, Any]:
    """Read the schedules that the overview shows."""
    rows = await tx.fetch(browse.SCHEDULES)
    return {"shown": rows[: browse.SCHEDULES_MOST], "more": len(rows) > browse.SCHEDULES_MOST}
