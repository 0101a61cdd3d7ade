"""The page "Results", with what was stored lately, and the list of older events."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from orbit.page.charts import Bar, Chart, chart
from orbit.page.site import Content
from orbit.protocol.celery_names import name_of
from orbit.protocol.json.values import parse_id, parse_time
from receiver.app.definition import App
from receiver.core.observe.unanswered import Unanswered
from receiver.dashboard.pages import PAGE_SIZE
from receiver.dashboard.snapshots import PERIOD
from receiver.dashboard.stored import EventRow
from receiver.flows.problems import describe_failed_chords

if TYPE_CHECKING:
    from receiver.core.observe.tally import PeriodCounter, Tally
    from receiver.dashboard.request import PageRequest
    from receiver.dashboard.snapshots import DayCounts, PageData


async def newest(data: PageData, _: PageRequest) -> Content:
    """Show the newest events, and a running receiver's own figures. In an outage, it shows what is still known."""
    (checks, database, backlog), reviews = await asyncio.gather(data.read(), data.reviews.get())
    snapshot = None if isinstance(database, Unanswered) else database
    tally = None if data.monitor is None else data.monitor.tally
    values = {
        "clock": time.time(),
        "counts": data.monitor and data.monitor.consumer.counts,  # of the deliveries to this process, by state
        "tally": tally,  # the events that it has handled since its start
        "checks": checks,
        "backlog": None if isinstance(backlog, Unanswered) else backlog,
        "stored": snapshot,
        "reviews": reviews,
        "failed_chords": describe_failed_chords(snapshot.flows) if snapshot and snapshot.flows else [],
        "charts": _charts(tally, None if snapshot is None else snapshot.day),
        "events": [EventRow.of(event) for event in (snapshot and snapshot.events) or ()],
        "task_names": _task_names(data),
        "ids": {
            "Receiver": data.settings.consumer_name,
            "Queue": data.settings.credentials.queue_id,
            "Subscription": data.settings.subscription_id,
        },
    }
    return Content("results.html", values)


async def older(data: PageData, request: PageRequest) -> Content:
    """List the events that are older than the one with the time `at` and the id `id`."""
    at = parse_time(request.fields.get("at"), "at").replace(tzinfo=None)
    events = await data.queries.events_before(at, parse_id(request.fields.get("id"), "id"), PAGE_SIZE + 1)
    values = {
        "events": [EventRow.of(event) for event in events[:PAGE_SIZE]],
        "has_more": len(events) > PAGE_SIZE,
        "before": at,
        "task_names": _task_names(data),
    }
    return Content("events.html", values)


VIEWS: Final = {"results": newest, "events": older}


def _task_names(data: PageData) -> dict[str, str]:
    """Return the names of the app's Celery tasks, by their names in Orbit."""
    app = data.settings.handler
    if not isinstance(app, App) or app.celery is None:
        return {}
    return {name_of(name): name for name in list(app.celery.tasks)}


def _charts(tally: Tally | None, day: DayCounts | None) -> list[Chart]:
    """Draw the last 15 minutes and the last day. Without counts from the database, the day is this process's own."""
    if tally is None:
        return [] if day is None else [_inbox_chart(day)]
    minutes = _process_chart("Last 15 minutes", tally, tally.last_15_minutes, begin="15 min ago", unit="15 s")
    if day is not None:
        return [minutes, _inbox_chart(day)]
    title = "Last 24 hours, since the start"
    return [minutes, _process_chart(title, tally, tally.last_24_hours, begin="24 h ago", unit="15 min")]


def _process_chart(title: str, tally: Tally, periods: PeriodCounter, *, begin: str, unit: str) -> Chart:
    """Draw what this process has counted, with a bar for each period. The last bar is the current, unfinished one."""
    counts = periods.counts(time.monotonic(), tally.totals)
    now = datetime.now(UTC)
    first = now - timedelta(seconds=periods.length_s * len(counts))
    bars = [
        Bar(good, bad, f"{first + index * timedelta(seconds=periods.length_s):%H:%M:%S}")
        for index, (good, bad) in enumerate(counts)
    ]
    return chart(title, bars, begin=begin, unit=unit)


def _inbox_chart(day: DayCounts) -> Chart:
    """Draw what all receivers with this name have stored."""
    bars = [Bar(count or 0, 0, f"{day.begin + index * PERIOD:%H:%M}") for index, count in enumerate(day.counts)]
    title = "Last 24 hours, all receivers" + (" (still counting)" if None in day.counts else "")
    return chart(title, bars, begin="24 h ago", unit="15 min")
