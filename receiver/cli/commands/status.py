"""`receiver status`: report on one screen whether the receiver is healthy.

The order of the fields is public, because scripts read them by position. So a new one goes to the end of
`_LAST_FIELDS`. Only a terminal gets the verdict first.

A *problem*, which includes an unanswered check, makes the command exit with 1. Warnings and notes are only printed.
So is a check that was left out, because a credential with few permissions is no fault.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import closing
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
from orbit.sdk import InvalidConfiguration, OrbitClient, OrbitError
from orbit.terminal.lines import printable
from orbit.terminal.printer import Printer
from receiver import features
from receiver.core.command.run import EXIT_FAILURE, print_stderr, read_settings, run_or_exit
from receiver.core.explanations import explain_error
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.survey import CHECKS_KEY, Survey, result_or_unanswered, run_survey
from receiver.core.observe.task_counts import is_queue_paused, read_causes, sum_reviews, sum_unstarted
from receiver.core.observe.unanswered import Unanswered
from receiver.core.records.outbox.rows import MAX_ROWS
from receiver.core.records.quarantine import MAX_DISCARDED_COUNTED
from receiver.core.records.queries import MAX_COUNTED
from receiver.core.settings import load_consume_settings
from receiver.core.setup import StartRefused
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import DatabaseRefused
from receiver.core.setup.subscribe import with_subscription
from receiver.core.setup.tables import INBOX_ONLY_ADVICE, INBOX_ONLY_EFFECT, with_mode

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.runtime.monitor import Address
    from orbit.sdk import TaskCauses
    from receiver.core.settings import ConsumeSettings

QUERY_TIMEOUT_S: Final = 5.0
_LAST_FIELDS: Final = (
    *("outbox_changed_keys", "outbox_lost_at_least", "outbox_not_compared_until", "outbox_lost_unknown"),
    *("queue_paused", "flows_waiting", "flows", "notes"),
    *("paused_queues", "tasks_failed", "tasks_failed_capped", "verdict", "beat_in_charge", "beat_entries"),
    *("unserved_queues", "missing_keys", "flows_stalled", "flows_unchecked", "warnings"),
    *("results_failed", "left_out", "stored_last_24_h_capped", "outbox_waiting_capped", "outbox_refused_capped"),
    *("flows_waiting_capped", "results_failed_capped", "discarded_last_24_h", "discarded_last_24_h_capped"),
    *("other_receivers", "mode"),
)
"""The order of these fields. All others come first, as the survey has found them."""
_MOST_COUNTED: Final = {
    "stored_last_24_h": MAX_COUNTED,
    "outbox_waiting": MAX_ROWS,
    "outbox_refused": MAX_ROWS,
    "flows_waiting": MAX_ROWS,
    "discarded_last_24_h": MAX_DISCARDED_COUNTED,
}
MAX_BEAT_ENTRIES: Final = 20


def status(*, http: Address | None, as_json: bool) -> None:
    """Print the report, and exit with 1 if there are problems."""
    run_or_exit(_print_status(read_settings(load_consume_settings), http, as_json=as_json))


async def _print_status(settings: ConsumeSettings, http: Address | None, *, as_json: bool) -> None:
    configure_logging("WARNING")
    report = await collect_status(settings, http)
    if as_json:
        Printer(as_json)(msgspec.Raw(msgspec.json.encode(report)))
    else:
        _print_as_text(report)
    if report["problems"]:
        raise SystemExit(EXIT_FAILURE)


def _print_as_text(report: dict[str, Any]) -> None:
    """Print the short fields on stdout, and then the problems, notes and advice as sentences on stderr."""
    fields = dict(report)
    notes = [*fields.pop("notes", []), *_describe_beat_entries(fields.pop("beat_entries", []))]
    notes += [f"warning: {warning}" for warning in fields.pop("warnings", [])]
    notes += fields.pop("left_out", [])
    if others := fields.pop("other_receivers", []):
        notes.append(f"other receivers of this database were not checked: {', '.join(others)}")
    # The sentences below say what these long fields contain. Only --json prints the fields themselves.
    for name in ("flows", "flows_stalled", "tasks_not_started_command", "outbox_changed_keys"):
        fields.pop(name, None)
    for name in fields.keys() & {"paused_queues", "unserved_queues", "missing_keys"}:
        fields[name] = ", ".join(fields[name])
    for name in ("events_last_15_min", "events_since_start", "failing_by_cause"):
        if counts := fields.get(name):
            fields[name] = ", ".join(f"{number} {label}" for label, number in counts.items())
    fields["problems"] = len(report["problems"])
    printer = Printer(as_json=False)
    if printer.for_people and "verdict" in fields:
        fields = {"verdict": fields["verdict"]} | fields
    printer(msgspec.Raw(msgspec.json.encode(fields)))
    for problem in report["problems"]:
        print_stderr(f"problem: {printable(problem)}")
    for note in notes:
        print_stderr(printable(note))
    _print_task_advice(report)


def _print_task_advice(report: dict[str, Any]) -> None:
    if results := report.get("results_failed", 0):
        where = _where_to_look(results, report.get("quarantined") or 0)
        print_stderr(f"results that cannot be stored: {_format_count(report, 'results_failed')}; {where}")
    if tasks := report.get("tasks_failed", 0) - results:
        qualifier = "at least " if report.get("tasks_failed_capped") else ""
        print_stderr(f"tasks that have failed: {qualifier}{tasks}; see: receiver tasks")
    if report.get("tasks_needing_review"):
        # The verdict is missing if the tasks could not be listed. `receiver tasks` then fails too.
        command = "receiver tasks" if "verdict" in report else "orbit task list"
        print_stderr(f"tasks that need review: {_format_count(report, 'tasks_needing_review')}; see: {command}")
    if retry_command := report.get("tasks_not_started_command"):
        count = _format_count(report, "tasks_not_started")
        print_stderr(f"tasks that failed without a start: {count}; to repeat them, run: {retry_command}")
    if report.get("queue_paused"):
        print_stderr("the queue is paused, so no task starts; to go on, run: orbit queue resume")


def _where_to_look(failed: int, quarantined: int) -> str:
    """The quarantine only has refusals, and only a limited number. It lacks results that the database has failed."""
    commands = (
        "see: receiver quarantine list, and for a handler's exception:"
        " receiver quarantine show DELIVERY_ID --show-error"
    )
    if not quarantined:
        return "the receiver's log has the reasons"
    if quarantined < failed:
        return f"the receiver's log has the reasons, and the quarantine has {quarantined} of these results; {commands}"
    return commands


def _format_count(report: dict[str, Any], name: str) -> str:
    return f"at least {report[name]}" if report.get(f"{name}_capped") else str(report[name])


def _describe_beat_entries(entries: list[dict[str, Any]]) -> Iterator[str]:
    """Yield a line for each entry of Celery's beat schedule. Failing ones come first, so that the limit spares them."""
    for entry in sorted(entries, key=lambda entry: entry["error"] is None)[:MAX_BEAT_ENTRIES]:
        send_error = f"; it fails to send its task: {entry['error']}" if entry["error"] else ""
        yield f"last run of {entry['name']}: {entry['last_run_at'] or 'never'}{send_error}"
    if len(entries) > MAX_BEAT_ENTRIES:
        yield "the schedule has more entries; see: receiver status --json"


async def collect_status(settings: ConsumeSettings, http: Address | None) -> dict[str, Any]:
    """Return the report. Its first field, `problems`, is a list of messages. What could not be read is absent."""
    settings, refusal = await _decide_mode(settings)
    async with OrbitClient(settings.url, settings.credentials) as client:
        settings, failed_lookup = await _look_up_subscription(settings, client)
        surveying = asyncio.ensure_future(survey_receiver(settings, http, failed_lookup))
        summarizing = (
            feature.summarize(settings, client, failed_lookup, surveying)
            for feature in (() if settings.inbox_only else features.installed())
        )
        survey, causes, is_paused, summaries = await asyncio.gather(
            surveying,
            read_causes(client, QUERY_TIMEOUT_S),
            is_queue_paused(client, QUERY_TIMEOUT_S),
            asyncio.gather(*summarizing),
        )
    report, problems = dict(survey.fields), survey.problems
    if causes is not None:
        report |= _review_and_start_fields(causes)
    if is_paused:  # not a problem, because an operator has done it on purpose
        report["queue_paused"] = True
    if survey.warnings:
        report["warnings"] = [as_typed(f"{warning.title}. {warning.todo}") for warning in survey.warnings]
    if settings.inbox_only:
        report |= {"mode": "inbox_only", "notes": [as_typed(f"{INBOX_ONLY_EFFECT}; {INBOX_ONLY_ADVICE}")]}
    for fields, further_fields in summaries:
        report |= fields | further_fields
    report |= {f"{name}_capped": True for name, most in _MOST_COUNTED.items() if report.get(name, 0) >= most}
    messages = survey.unanswered + [f"{problem.source}: {problem.title}. {problem.todo}" for problem in problems]
    if refusal is not None:  # the queries that have failed for the same reason would only hide the advice
        messages = [f"database: {refusal}", *(message for message in messages if not message.startswith("database: "))]
    in_order = sorted(report, key=lambda name: _LAST_FIELDS.index(name) if name in _LAST_FIELDS else -1)
    return {"problems": [as_typed(message) for message in messages]} | {name: report[name] for name in in_order}


async def _decide_mode(settings: ConsumeSettings) -> tuple[ConsumeSettings, StartRefused | None]:
    """Return the settings with their mode, or as they are, with the reason why a start would refuse the tables."""
    try:
        return await with_mode(settings, inbox_suffices=settings.handler is None), None
    except StartRefused as error:
        return settings, error
    except (DatabaseError, DatabaseRefused):  # the survey reports an outage, and a missing inbox
        return settings, None


async def _look_up_subscription(
    settings: ConsumeSettings, client: OrbitClient
) -> tuple[ConsumeSettings, Unanswered | None]:
    """Return the settings with their subscription, or as they are, with the reason why Orbit cannot be used."""
    try:
        await check_node(client)
        return await with_subscription(settings, client), None
    except InvalidConfiguration:  # Orbit has answered, and a setting is wrong
        raise
    except OrbitError as error:
        return settings, Unanswered(explain_error(error))


def _review_and_start_fields(causes: TaskCauses) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    reviews, unstarted = sum_reviews(causes), sum_unstarted(causes)
    fields["tasks_needing_review"] = reviews.tasks
    if reviews.is_capped:
        fields["tasks_needing_review_capped"] = True
    fields["tasks_not_started"] = unstarted.tasks
    if unstarted.is_capped:
        fields["tasks_not_started_capped"] = True
    if unstarted.tasks:
        fields["tasks_not_started_command"] = as_typed(unstarted.command)
    return fields


async def survey_receiver(
    settings: ConsumeSettings, http: Address | None, failed_lookup: Unanswered | None = None
) -> Survey:
    """Query the database, Orbit, and the running receiver at `http` if that is given."""
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        LanePool(settings.dsn, 2, name="receiver-status") as lanes,
    ):
        instance = await result_or_unanswered(query_running_receiver(http))
        return await run_survey(settings, client, lanes, instance, failed_lookup=failed_lookup)


async def query_running_receiver(http: Address | None) -> dict[str, Any] | Unanswered:
    """Read a running receiver's /readyz and /metrics. Raises OSError and HTTPException.

    Return the fields to print, with the readiness checks under CHECKS_KEY, or `Unanswered` if it is no receiver.
    """
    if http is None:
        return {}
    readyz, metrics = [await asyncio.to_thread(_http_get, http, path) for path in ("/readyz", "/metrics")]
    try:
        return _parse_monitoring_pages(readyz, metrics)
    except (ValueError, KeyError):
        return Unanswered(f"{http} is not the address of a receiver")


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
