"""`receiver status`: whether everything works, on one screen."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import configure_logging
from orbit.sdk import OrbitClient, OrbitError
from orbit.terminal.lines import printable
from orbit.terminal.printer import Printer
from receiver.commands.errors import sentence
from receiver.commands.run import FAILURE, say, with_settings
from receiver.flows.reading import Flows
from receiver.inbox.outcome import Outcome
from receiver.inbox.queries import Queries, TooLarge
from receiver.observe.backlog import read_backlog
from receiver.observe.flows import failed_chords, fields_of
from receiver.observe.mistakes import recorded
from receiver.observe.problems import NO_QUARANTINE, STORING_S, problems
from receiver.observe.reviews import is_queue_paused, read_causes, reviews_in, unstarted_in
from receiver.outbox.rows import Outbox
from receiver.quarantine.rows import Quarantine
from receiver.restore.deliveries import discarded_in_orbit
from receiver.restore.fence import is_paused
from receiver.restore.loss import LossCheck, NodeTooOld
from receiver.restore.lost_tasks import LatestLost, latest_lost
from receiver.settings import load_consume
from receiver.setup.startup import check_quarantine

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from orbit.page.problem import Problem
    from orbit.runtime.monitor import Address
    from receiver.flows.reading import Overview
    from receiver.settings import ConsumeSettings

ANSWER_S: Final = 5.0
COMPARE_S: Final = 60.0
DAY: Final = timedelta(days=1)
CHECKS: Final = "checks"
SIGNS: Final = "signs"
"""The key under which `_database` returns keyword arguments for `problems`. They are removed before printing."""
_LAST_FIELDS: Final = (
    "outbox_changed_keys",
    "outbox_lost_at_least",
    "outbox_not_compared_until",
    "outbox_lost_unknown",
)
"""These are printed after the fields that earlier releases had, so that scripts find those in their places."""
_FLOW_FIELDS: Final = ("flows_waiting", "flows", "notes")
_NO_TABLE: Final = (
    "in a new database, run `receiver init`. If a backup is being restored, wait until that is over, and run"
    " `receiver replay --missing`"
)

T = TypeVar("T")


@with_settings(load_consume)
async def status(settings: ConsumeSettings, *, http: Address | None, as_json: bool) -> None:
    """Print what `collect` finds, and exit with 1 if there are problems."""
    configure_logging("WARNING")
    found = await collect(settings, http)
    wrong = found["problems"]
    repeat, notes = None, []
    if not as_json:
        notes = found.pop("notes", [])
        found.pop("flows", None)
        repeat = found.pop("tasks_not_started_command", None)
        found.pop("outbox_changed_keys", None)
        for name in ("events_last_15_min", "events_since_start", "failing_by_cause"):
            if events := found.get(name):
                found[name] = ", ".join(f"{number} {what}" for what, number in events.items())
        found["problems"] = len(wrong)
    Printer(as_json)(msgspec.Raw(msgspec.json.encode(found)))
    if not as_json:
        for problem in wrong:
            say(f"problem: {printable(problem)}")
        for note in notes:
            say(printable(note))
        if number := found.get("tasks_needing_review"):
            least = "at least " if found.get("tasks_needing_review_capped") else ""
            say(f"tasks that need review: {least}{number}; see: orbit task list")
        if repeat:
            least = "at least " if found.get("tasks_not_started_capped") else ""
            number = found["tasks_not_started"]
            say(f"tasks that failed without a start: {least}{number}; to repeat them, run: {repeat}")
        if found.get("queue_paused"):
            say("the queue is paused, so no task starts; to go on, run: orbit queue resume")
    if wrong:
        raise SystemExit(FAILURE)


async def collect(settings: ConsumeSettings, http: Address | None) -> dict[str, Any]:
    """Return what `status` prints."""
    found: dict[str, Any]
    async with OrbitClient(settings.url, settings.credentials) as client:
        (found, wrong, silent), causes, paused = await asyncio.gather(
            survey(settings, http), read_causes(client, ANSWER_S), is_queue_paused(client, ANSWER_S)
        )
    if causes is not None:
        reviews, unstarted = reviews_in(causes), unstarted_in(causes)
        found["tasks_needing_review"] = reviews.open
        if reviews.capped:
            found["tasks_needing_review_capped"] = True
        found["tasks_not_started"] = unstarted.open
        if unstarted.capped:
            found["tasks_not_started_capped"] = True
        if unstarted.open:
            found["tasks_not_started_command"] = as_typed(unstarted.command)
    found |= {name: found.pop(name) for name in _LAST_FIELDS if name in found}
    if paused:  # no problem, because a person has wanted it
        found["queue_paused"] = True
    found |= {name: found.pop(name) for name in _FLOW_FIELDS if name in found}
    if found.get("quarantined", 0) is None:
        wrong.append(NO_QUARANTINE)
    texts = silent + [f"{one.source}: {one.title}. {one.todo}" for one in wrong]
    return {"problems": [as_typed(one) for one in texts]} | found


async def survey(settings: ConsumeSettings, http: Address | None) -> tuple[dict[str, Any], list[Problem], list[str]]:
    """Ask the running receiver, the database and Orbit.

    Return the fields to print, the problems, and a message for each check that got no answer.
    """
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-status", only_reads=True) as lane,
        Lane(settings.dsn, name="receiver-status", only_reads=True) as second,
    ):
        instance, database, backlog = await asyncio.gather(
            answered(ask_instance(http)),
            answered(_database(lane, client, settings)),
            answered(read_backlog(client, settings.subscription_id, Quarantine(second, **settings.scope))),
        )
        loss: dict[str, Any] | str = {}
        coverage: dict[str, Any] = {}
        lost: LatestLost | str = LatestLost()
        if not isinstance(database, str) and not isinstance(backlog, str):
            check = LossCheck(client, lane, settings.scope, settings.subscription_id)
            loss = await answered(_missing(check, coverage))
            if database[SIGNS]["outbox"] is not None:
                rows = Outbox(second, settings.credentials.queue_id, budget_s=ANSWER_S)
                lost = await answered(latest_lost(client, rows, check.gone.removed_until))
    found = {name: one[name] for one in (instance, database, loss) if isinstance(one, dict) for name in one}
    checks = found.pop(CHECKS, {})
    if isinstance(backlog, str):
        checks["orbit"] = None  # our own answer has the reason
    else:
        for state, number in backlog.deliveries.items():
            name = f"deliveries_{state.value.lower()}"
            found[name] = number
            if state in backlog.capped:
                found[f"{name}_capped"] = True
        found["behind_s"] = round(backlog.behind_s, 1)
        found["failing"] = max(backlog.failing.total(), found.get("quarantined") or 0)
        found["failing_by_cause"] = {cause or "unknown": count for cause, count in backlog.failing.most_common()}
        if backlog.uncounted:
            found["failing_uncounted"] = backlog.uncounted
    signs = found.pop(SIGNS, {})
    wrong = problems(
        checks,
        database if isinstance(database, str) else None,
        backlog,
        settings.subscription_id,
        quarantined=found.get("quarantined"),
        missing=found.get("missing_at_least"),
        gone=coverage.get("gone_at_least", 0),
        lost_tasks=None if isinstance(lost, str) else lost.tasks,
        **signs,
    )
    answers = {"receiver": instance, "missing events": loss, "lost tasks": lost}
    silent = [f"{name}: {why}" for name, why in answers.items() if isinstance(why, str)]
    if "missing_unknown" in found:
        silent.append(f"missing events: {found['missing_unknown']}")
    found |= coverage
    if (outbox := signs.get("outbox")) is not None:
        behind_s = round(outbox.behind_s, 1)
        found |= {"outbox_waiting": outbox.waiting, "outbox_refused": outbox.refused, "outbox_behind_s": behind_s}
        if outbox.changed.keys:
            found["outbox_changed_keys"] = outbox.changed.keys
        if not isinstance(lost, str):
            found |= _lost_fields(lost)
    if (flows := signs.get("flows")) is not None:
        found |= _flow_fields(flows)
    return found, wrong, silent


def _flow_fields(flows: Overview) -> dict[str, Any]:
    """Return how many flows just wait, and those that cannot go on. A chord that has failed is only noted."""
    fields = {
        "flows": [fields_of(one) for one in (*flows.held, *flows.lost, *flows.failed)],
        "notes": [as_typed(one) for one in failed_chords(flows)],
    }
    return {"flows_waiting": flows.waiting} | {name: value for name, value in fields.items() if value}


def _lost_fields(lost: LatestLost) -> dict[str, Any]:
    """Return how many tasks Orbit has lost, and what was not compared. Fields with nothing to say are left out."""
    fields = {
        "outbox_lost_at_least": len(lost.tasks.keys),
        "outbox_not_compared_until": lost.since and format_time(lost.since),
        "outbox_lost_unknown": lost.unfinished and as_typed(lost.unfinished),
    }
    return {name: value for name, value in fields.items() if value}


async def answered(asking: Coroutine[Any, Any, T]) -> T | str:
    """Return the answer, or why there is none."""
    try:
        return await asking
    except (DatabaseError, OrbitError) as error:
        return sentence(error)
    except (OSError, HTTPException) as error:
        return f"no answer ({type(error).__name__})"


async def ask_instance(http: Address | None) -> dict[str, Any] | str:
    """Read a running receiver's /readyz and /metrics. Raises OSError and HTTPException.

    Return the fields to print, with the readiness checks under the key CHECKS, or a message if it is no receiver.
    """
    if http is None:
        return {}
    ready, page = [await asyncio.to_thread(_get, http, path) for path in ("/readyz", "/metrics")]
    try:
        return _read_instance(ready, page)
    except (ValueError, KeyError):
        return f"{http} is not the address of a receiver"


def _read_instance(ready: bytes, page: bytes) -> dict[str, Any]:
    health = json.loads(ready)
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(page.decode())
        for sample in family.samples
    }
    applied_at = samples["receiver_last_applied_timestamp_seconds",]
    events = {outcome.value: int(samples["receiver_events_total", outcome.value]) for outcome in Outcome}
    return {
        CHECKS: {name: None if problem == "ok" else problem for name, problem in health["checks"].items()},
        "receiver": health["status"],
        "last_applied_at": format_time(datetime.fromtimestamp(applied_at, UTC)) if applied_at else None,
        "unconfirmed_now": int(samples["receiver_unconfirmed_events",]),
        "events_last_15_min": {name: int(samples["receiver_recent_events", name]) for name in ("stored", "not_stored")},
        "events_since_start": {name: number for name, number in events.items() if number},
    }


def _get(http: Address, path: str) -> bytes:
    with closing(HTTPConnection(*http, timeout=ANSWER_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read()


async def _database(lane: Lane, client: OrbitClient, settings: ConsumeSettings) -> dict[str, Any] | str:
    queries = Queries(lane, **settings.scope, budget_s=ANSWER_S)
    tables = await queries.tables()
    found: dict[str, Any] = {}
    for name, table in (("inbox", "receiver_inbox"), ("views", "receiver_task_views")):
        if table not in tables.sizes:
            return f"there is no table {table}; {_NO_TABLE}"
        found[f"{name}_rows_estimate"], found[f"{name}_bytes"] = tables.sizes[table]
    found[SIGNS] = {
        "mistakes": await recorded(lane, settings),
        "paused": bool(await is_paused(lane, settings.scope)),
        "outbox": await Outbox(lane, settings.credentials.queue_id, budget_s=ANSWER_S).summary(),
        "flows": await Flows(lane, settings.credentials.queue_id, budget_s=ANSWER_S).overview(),
    }
    found["quarantined"] = None
    if not await lane.read(check_quarantine, budget_s=ANSWER_S):
        waiting = await Quarantine(lane, **settings.scope).open_ids()
        with suppress(OrbitError):  # the question for the backlog reports it
            waiting -= await discarded_in_orbit(client, settings.subscription_id, waiting)
        found["quarantined"] = len(waiting)
    try:
        oldest, newest = await queries.times()
        if tables.searchable:
            (found["stored_last_24_h"],) = await queries.stored([(tables.now - DAY, tables.now + DAY)])
    except TooLarge as error:
        return found | {"note": str(error)}
    if oldest is not None and newest is not None:
        found |= {"oldest_event_at": format_time(oldest), "newest_event_at": format_time(newest)}
        found[SIGNS]["storing"] = (tables.now - newest).total_seconds() < STORING_S
    return found


async def _missing(check: LossCheck, coverage: dict[str, Any]) -> dict[str, Any]:
    """Run the loss check here, so that `status` does not depend on a running receiver.

    Add to `coverage` up to when Orbit has removed events, and how many lost events are among them.
    """
    try:
        async with asyncio.timeout(COMPARE_S):
            if until := await check.gone.removed_until():
                coverage["not_compared_until"] = until
            if gone := await check.gone.find():
                coverage["gone_at_least"] = len(gone)
            return {"missing_at_least": len(await check.missing())}
    except NodeTooOld as error:
        return {"missing_unknown": str(error)}
    except TimeoutError:
        return {"missing_unknown": as_typed("too many events to compare; run: receiver replay --missing --dry-run")}
