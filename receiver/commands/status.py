"""`receiver status`: report on one screen whether the receiver is healthy.

The report is a dict of fields, which is printed as JSON or as text. Most fields and all problems come from the survey
(`receiver.observe.survey`), which queries the database and Orbit. This module adds the task counts, and with --http
what a running receiver says about itself.

The order of the fields is public, because scripts read them by position. Fields that a release has added therefore come
after those of earlier releases.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import closing, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any, Final

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import configure_logging
from orbit.sdk import OrbitClient, OrbitError
from orbit.terminal.lines import printable
from orbit.terminal.printer import Printer
from receiver.commands.run import EXIT_FAILURE, print_stderr, with_settings
from receiver.inbox.outcome import Outcome
from receiver.observe.problems import NO_QUARANTINE
from receiver.observe.survey import CHECKS_KEY, Survey, result_or_reason, run_survey
from receiver.observe.task_counts import is_queue_paused, read_causes, sum_reviews, sum_unstarted
from receiver.observe.tasks.reader import TaskReader
from receiver.observe.tasks.state import DisplayState
from receiver.observe.tasks.summary import decide_verdict, read_summary
from receiver.settings import load_consume_settings

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.runtime.monitor import Address
    from receiver.observe.tasks.queues import QueueDirectory
    from receiver.observe.tasks.summary import TasksOverview
    from receiver.settings import ConsumeSettings

QUERY_TIMEOUT_S: Final = 5.0
_LATE_OUTBOX_FIELDS: Final = (
    "outbox_changed_keys",
    "outbox_lost_at_least",
    "outbox_not_compared_until",
    "outbox_lost_unknown",
)
"""This and the next three groups of fields are moved to the end of the report, in the order of their introduction."""
_FLOW_FIELDS: Final = ("flows_waiting", "flows", "notes")
_BEAT_FIELDS: Final = ("beat_in_charge", "beat_entries")
_STALL_FIELDS: Final = ("flows_stalled", "flows_unchecked")
MAX_BEAT_ENTRIES: Final = 20


@with_settings(load_consume_settings)
async def status(settings: ConsumeSettings, *, http: Address | None, as_json: bool) -> None:
    """Print the report, and exit with 1 if there are problems."""
    configure_logging("WARNING")
    report = await collect_status(settings, http)
    problems = report["problems"]
    repeat, notes = None, []
    if not as_json:
        notes = [*report.pop("notes", []), *_describe_beat_entries(report.pop("beat_entries", []))]
        notes += [f"warning: {warning}" for warning in report.pop("warnings", [])]
        report.pop("flows", None)
        report.pop("flows_stalled", None)
        repeat = report.pop("tasks_not_started_command", None)
        report.pop("outbox_changed_keys", None)
        for name in report.keys() & {"paused_queues", "unserved_queues", "missing_keys"}:
            report[name] = ", ".join(report[name])
        for name in ("events_last_15_min", "events_since_start", "failing_by_cause"):
            if events := report.get(name):
                report[name] = ", ".join(f"{number} {what}" for what, number in events.items())
        report["problems"] = len(problems)
    Printer(as_json)(msgspec.Raw(msgspec.json.encode(report)))
    if not as_json:
        for problem in problems:
            print_stderr(f"problem: {printable(problem)}")
        for note in notes:
            print_stderr(printable(note))
        if number := report.get("tasks_failed"):
            least = "at least " if report.get("tasks_failed_capped") else ""
            print_stderr(f"tasks that have failed: {least}{number}; see: receiver tasks")
        if number := report.get("tasks_needing_review"):
            least = "at least " if report.get("tasks_needing_review_capped") else ""
            command = (
                "receiver tasks" if "verdict" in report else "orbit task list"
            )  # an older node only has the second
            print_stderr(f"tasks that need review: {least}{number}; see: {command}")
        if repeat:
            least = "at least " if report.get("tasks_not_started_capped") else ""
            number = report["tasks_not_started"]
            print_stderr(f"tasks that failed without a start: {least}{number}; to repeat them, run: {repeat}")
        if report.get("queue_paused"):
            print_stderr("the queue is paused, so no task starts; to go on, run: orbit queue resume")
    if problems:
        raise SystemExit(EXIT_FAILURE)


def _describe_beat_entries(entries: list[dict[str, Any]]) -> Iterator[str]:
    """Yield a line for each entry of Celery's beat schedule. Failing ones come first, so that the limit spares them."""
    for entry in sorted(entries, key=lambda entry: entry["error"] is None)[:MAX_BEAT_ENTRIES]:
        send_error = f"; it fails to send its task: {entry['error']}" if entry["error"] else ""
        yield f"last run of {entry['name']}: {entry['last_run_at'] or 'never'}{send_error}"
    if len(entries) > MAX_BEAT_ENTRIES:
        yield "the schedule has more entries; see: receiver status --json"


async def collect_status(settings: ConsumeSettings, http: Address | None) -> dict[str, Any]:
    """Return the report. Its first field, `problems`, is a list of messages."""
    async with OrbitClient(settings.url, settings.credentials) as client:
        surveyed, causes, paused, tasks = await asyncio.gather(
            survey_receiver(settings, http),
            read_causes(client, QUERY_TIMEOUT_S),
            is_queue_paused(client, QUERY_TIMEOUT_S),
            _read_task_overview(settings, client),
        )
    report, problems, silent = dict(surveyed.fields), list(surveyed.problems), surveyed.unanswered
    if causes is not None:
        reviews, unstarted = sum_reviews(causes), sum_unstarted(causes)
        report["tasks_needing_review"] = reviews.tasks
        if reviews.is_capped:
            report["tasks_needing_review_capped"] = True
        report["tasks_not_started"] = unstarted.tasks
        if unstarted.is_capped:
            report["tasks_not_started_capped"] = True
        if unstarted.tasks:
            report["tasks_not_started_command"] = as_typed(unstarted.command)
    report |= {name: report.pop(name) for name in _LATE_OUTBOX_FIELDS if name in report}
    if paused:  # no problem, because a person has wanted it
        report["queue_paused"] = True
    report |= {name: report.pop(name) for name in _FLOW_FIELDS if name in report}
    if tasks is not None:
        summary, queues = tasks
        if queues.paused:
            report["paused_queues"] = sorted(queues.paused)
        if failed := [one for one in summary.groups if one.state is DisplayState.FAILED]:
            report["tasks_failed"] = sum(one.count for one in failed)
        if any(one.is_capped for one in failed):
            report["tasks_failed_capped"] = True
        report["verdict"] = decide_verdict(surveyed.all_problems, summary, surveyed.warnings).sentence
    report |= {name: report.pop(name) for name in _BEAT_FIELDS if name in report}
    if tasks is not None:  # no problem, because a deploy or an autoscaler can be about to start the worker
        lacking = {"unserved_queues": tasks[0].unserved, "missing_keys": tasks[0].missing_keys}
        report |= {name: list(values) for name, values in lacking.items() if values}
    report |= {name: report.pop(name) for name in _STALL_FIELDS if name in report}
    if surveyed.warnings:
        report["warnings"] = [as_typed(f"{warning.title}. {warning.todo}") for warning in surveyed.warnings]
    if report.get("quarantined", 0) is None:
        problems.append(NO_QUARANTINE)
    texts = silent + [f"{one.source}: {one.title}. {one.todo}" for one in problems]
    return {"problems": [as_typed(one) for one in texts]} | report


async def survey_receiver(settings: ConsumeSettings, http: Address | None) -> Survey:
    """Query the database, Orbit, and the running receiver at `http` if that is given."""
    async with OrbitClient(settings.url, settings.credentials) as client, _open_pool(settings) as lanes:
        return await run_survey(settings, client, lanes, await result_or_reason(query_running_receiver(http)))


def _open_pool(settings: ConsumeSettings) -> LanePool:
    return LanePool(settings.dsn, 2, name="receiver-status")


async def _read_task_overview(
    settings: ConsumeSettings, client: OrbitClient
) -> tuple[TasksOverview, QueueDirectory] | None:
    """Return the dashboard's task counts and queues. A failure is not reported as a problem, and returns None."""
    with suppress(OrbitError, DatabaseError, TimeoutError):
        async with asyncio.timeout(QUERY_TIMEOUT_S), _open_pool(settings) as lanes:
            reader = await TaskReader.open(settings, client, lanes)
            return await read_summary(reader), reader.queues
    return None


async def query_running_receiver(http: Address | None) -> dict[str, Any] | str:
    """Read a running receiver's /readyz and /metrics. Raises OSError and HTTPException.

    Return the fields to print, with the readiness checks under the key CHECKS_KEY, or a message if it is no receiver.
    """
    if http is None:
        return {}
    readyz, metrics = [await asyncio.to_thread(_http_get, http, path) for path in ("/readyz", "/metrics")]
    try:
        return _parse_monitoring_pages(readyz, metrics)
    except (ValueError, KeyError):
        return f"{http} is not the address of a receiver"


def _parse_monitoring_pages(readyz: bytes, metrics: bytes) -> dict[str, Any]:
    """Return the report's fields from the bodies of /readyz and /metrics. Raises ValueError and KeyError."""
    health = json.loads(readyz)
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(metrics.decode())
        for sample in family.samples
    }
    applied_at = samples["receiver_last_applied_timestamp_seconds",]
    events = {outcome.value: int(samples["receiver_events_total", outcome.value]) for outcome in Outcome}
    return {
        CHECKS_KEY: {name: None if problem == "ok" else problem for name, problem in health["checks"].items()},
        "receiver": health["status"],
        "last_applied_at": format_time(datetime.fromtimestamp(applied_at, UTC)) if applied_at else None,
        "unconfirmed_now": int(samples["receiver_unconfirmed_events",]),
        "events_last_15_min": {name: int(samples["receiver_recent_events", name]) for name in ("stored", "not_stored")},
        "events_since_start": {name: number for name, number in events.items() if number},
    }


def _http_get(http: Address, path: str) -> bytes:
    with closing(HTTPConnection(*http, timeout=QUERY_TIMEOUT_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read()
