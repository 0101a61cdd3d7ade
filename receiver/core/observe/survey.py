"""Run all health checks of a receiver against its database and Orbit, and collect the findings in a `Survey`.

This needs no running receiver. A check that fails does not raise: it returns `Unanswered`, whose reason the survey
reports beside the other checks' findings.

After a restore from a backup, either side can lack what the other one has:

- An event is *missing* if Orbit has it as acknowledged, but the database lacks it. `LossCheck` finds these.
- An event is *gone* if Orbit has since deleted it too, so that no replay can fetch it again.
- A task is *lost* if the outbox has it as submitted, but Orbit lacks it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial
from http.client import HTTPException
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict, TypeVar

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.page.problem import Problem
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.sdk import OrbitClient, OrbitError
from receiver.app.detection import is_app
from receiver.celery.beat.status import BeatStore, beat_status_fields
from receiver.celery.records.beat.lease import Lease
from receiver.core.explanations import explain_error
from receiver.core.observe.backlog import read_backlog
from receiver.core.observe.mistakes import RecordedMistake, read_mistakes
from receiver.core.observe.problems import NO_QUARANTINE, RECENTLY_STORED_S, find_problems
from receiver.core.observe.search_cache import EmptySearchCache
from receiver.core.observe.unanswered import Unanswered, reason_if_unanswered
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.fence import is_paused
from receiver.core.records.outbox.rows import Outbox, OutboxSummary
from receiver.core.records.queries import Queries, TooLarge
from receiver.core.restore.deliveries import discarded_in_orbit
from receiver.core.restore.loss import LossCheck, NodeTooOld
from receiver.core.restore.lost_tasks import RecentLostTasks, find_recent_lost_tasks
from receiver.core.settings import ConsumeSettings
from receiver.core.setup.senders import describe_other_senders, read_other_senders
from receiver.core.setup.startup import check_quarantine
from receiver.flows.problems import describe_failed_chords, flow_status_fields
from receiver.flows.reading import FlowOverview, FlowReader
from receiver.flows.stalls.flows import BRIEF_SEARCH_LIMIT, SEARCH_LIMIT, SEARCH_TIMEOUT_S, StallCheck, StallReport
from receiver.flows.stalls.internal import CancelledChord, find_cancelled_chords, find_failing_internal_tasks
from receiver.flows.stalls.report import (
    cancelled_chord_problem,
    internal_task_note,
    internal_task_problem,
    stall_problems,
)

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from receiver.core.observe.backlog import Backlog
    from receiver.flows.stalls.internal import FailingInternalTask

QUERY_TIMEOUT_S: Final = 5.0
LOSS_CHECK_TIMEOUT_S: Final = 60.0
DAY: Final = timedelta(days=1)
CHECKS_KEY: Final = "checks"
UNCONFIRMED_AGE_KEY: Final = "doubt_s"
"""The keys under which a running receiver reports to `run_survey` what only it knows: its readiness checks, and for how
many seconds its oldest COMMIT without an answer has been in doubt.
"""
SYMPTOMS_KEY: Final = "signs"
"""The key under which `_read_database_fields` returns the `Symptoms`. They are removed before printing."""
_NO_TABLE_ADVICE: Final = (
    "in a new database, run `receiver init`. If a backup is being restored, wait until that is over, and run"
    " `receiver replay --missing`"
)

_LOST_TASKS_CACHE: Final = EmptySearchCache[RecentLostTasks](has_findings=lambda lost: bool(lost.tasks.keys))
_STALLS_CACHE: Final = EmptySearchCache[StallReport](has_findings=lambda stalls: bool(stalls.stalled))

T = TypeVar("T")


class Survey(NamedTuple):
    """The `fields` that `receiver status` prints, the problems, and a message for each check that is `unanswered`.

    `warnings` are not certain to be problems, so they change the summary sentence of `status`, but not its exit code.
    """

    fields: dict[str, Any]
    problems: list[Problem]
    unanswered: list[str]
    warnings: Sequence[Problem] = ()

    @property
    def all_problems(self) -> list[Problem]:
        """Everything for which `status` exits with 1."""
        problems = list(self.problems)
        for message in self.unanswered:
            source, _, reason = message.partition(": ")
            problems.append(Problem(source=source, title=f"A check got no answer: {source}", advice=reason))
        if self.fields.get("quarantined", 0) is None:  # the quarantine's table cannot be used
            problems.append(NO_QUARANTINE)
        return problems


class Symptoms(TypedDict):
    """What the receiver's tables and settings show of trouble. These are keyword arguments of `find_problems`."""

    mistakes: list[RecordedMistake]
    paused: bool
    outbox: OutboxSummary | None
    flows: FlowOverview | None
    beat: Lease | None
    other_senders: list[str]
    has_plain_handler: bool


async def read_symptoms(lanes: LanePool, settings: ConsumeSettings, budget_s: float) -> Symptoms:
    """Read the symptoms from the database. Raises NotCommitted. Safe to cancel."""
    return Symptoms(
        mistakes=await read_mistakes(lanes, settings),
        paused=bool(await is_paused(lanes, settings.scope)),
        outbox=await Outbox(lanes, settings.credentials.queue_id, budget_s=budget_s).summary(),
        flows=await FlowReader(lanes, settings.credentials.queue_id, budget_s=budget_s).overview(),
        beat=await BeatStore(lanes, settings.scope, budget_s=budget_s).lease(),
        other_senders=await read_other_senders(lanes, settings, budget_s),
        has_plain_handler=settings.handler is not None and not is_app(settings.handler),
    )


async def run_survey(
    settings: ConsumeSettings,
    client: OrbitClient,
    lanes: LanePool,
    instance: dict[str, Any] | Unanswered,
    *,
    compare_s: float = LOSS_CHECK_TIMEOUT_S,
    is_brief: bool = False,
    failed_lookup: Unanswered | None = None,
) -> Survey:
    """Query the database and Orbit, and return the findings. Safe to cancel.

    `instance` has the fields that a running receiver has reported, or the reason why it has not. `compare_s` is the
    time limit of the search for missing events, and also caps that of the search for stalled flows.

    The dashboard sets `is_brief`. The survey then does not count the events of the last day, reads no entries of
    Celery's schedule, and asks Orbit only for some waiting tasks. It also reuses a recent search for lost tasks or
    stalled flows.

    `failed_lookup` says why the settings have no subscription. Orbit is then not asked.
    """
    database, backlog = await asyncio.gather(
        result_or_unanswered(_read_database_fields(lanes, client, settings, is_brief=is_brief)),
        _read_backlog(settings, client, lanes, failed_lookup),
    )

    missing_fields: dict[str, Any] | Unanswered = {}
    deletion_fields: dict[str, Any] = {}  # about old events that Orbit has deleted; `_check_missing_events` fills it
    lost: RecentLostTasks | Unanswered = RecentLostTasks()
    if not isinstance(database, Unanswered) and not isinstance(backlog, Unanswered):
        loss_check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        missing_fields = await result_or_unanswered(_check_missing_events(loss_check, deletion_fields, compare_s))
        if other_senders := database[SYMPTOMS_KEY]["other_senders"]:  # Orbit hides their tasks, which would look lost
            lost = RecentLostTasks(unfinished=describe_other_senders(other_senders))
        elif database[SYMPTOMS_KEY]["outbox"] is not None:  # None if nobody uses the outbox
            outbox_rows = Outbox(lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
            find_lost = partial(
                find_recent_lost_tasks,
                client,
                outbox_rows,
                loss_check.permanent_losses.removed_until,
                is_brief=is_brief,
            )
            lost = await result_or_unanswered(
                _LOST_TASKS_CACHE.answer(settings.subscription_id, find_lost) if is_brief else find_lost()
            )

    # The entries that are popped below are only input for `find_problems`, and are not printed.
    fields: dict[str, Any] = {}
    for section in (instance, database, missing_fields):
        if not isinstance(section, Unanswered):
            fields |= section
    checks = fields.pop(CHECKS_KEY, {})
    if isinstance(backlog, Unanswered):
        # Our own query to Orbit has failed, and `find_problems` reports that with its reason. Clear the running
        # receiver's check, so that its vaguer "not connected" does not take the place of that problem.
        checks["orbit"] = None
    else:
        fields |= _backlog_fields(backlog, fields.get("quarantined") or 0)
    symptoms = fields.pop(SYMPTOMS_KEY, {})
    problems = find_problems(
        checks,
        reason_if_unanswered(database),
        backlog,
        settings.subscription_id,
        quarantined=fields.get("quarantined"),
        missing=fields.get("missing_at_least"),
        gone=deletion_fields.get("gone_at_least", 0),
        doubt_s=fields.pop(UNCONFIRMED_AGE_KEY, 0.0),
        lost_tasks=None if isinstance(lost, Unanswered) else lost.tasks,
        **symptoms,
    )
    unanswered = _describe_unanswered({"receiver": instance, "missing events": missing_fields, "lost tasks": lost})
    if "missing_unknown" in fields:
        unanswered.append(f"missing events: {fields['missing_unknown']}")
    fields |= deletion_fields
    if (outbox := symptoms.get("outbox")) is not None:
        fields |= _outbox_fields(outbox, lost)
    if (flows := symptoms.get("flows")) is not None:
        fields |= _flow_fields(flows)
    surveyed = Survey(fields, problems, unanswered)

    # Search for stalled flows, unless a restore has yet to be recovered from. That recovery can bring back a flow's
    # tasks, so nobody should be advised to give up the flow before it.
    needs_recovery = symptoms.get("paused") or fields.get("missing_at_least") or fields.get("outbox_lost_at_least")
    if outbox is None or isinstance(backlog, Unanswered) or needs_recovery:
        return surveyed
    stalls = StallReport()
    if flows is not None and flows.has_tables:
        limit = BRIEF_SEARCH_LIMIT if is_brief else SEARCH_LIMIT
        stall_check = StallCheck(client, lanes, settings.subscription_id, limit=limit)
        find_stalls = partial(stall_check.run, min(compare_s, SEARCH_TIMEOUT_S))
        stalls = await (_STALLS_CACHE.answer(settings.subscription_id, find_stalls) if is_brief else find_stalls())
    internal = await result_or_unanswered(find_failing_internal_tasks(client, settings.subscription_id))
    cancelled = await result_or_unanswered(find_cancelled_chords(client, lanes, settings.subscription_id))
    return _add_stalls(surveyed, stalls, internal, cancelled)


async def _read_backlog(
    settings: ConsumeSettings, client: OrbitClient, lanes: LanePool, failed_lookup: Unanswered | None
) -> Backlog | Unanswered:
    if failed_lookup is not None:
        return failed_lookup
    quarantine = Quarantine(lanes, **settings.scope)
    return await result_or_unanswered(read_backlog(client, settings.subscription_id, quarantine))


def _add_stalls(
    surveyed: Survey,
    stalls: StallReport,
    internal: list[FailingInternalTask] | Unanswered,
    cancelled: list[CancelledChord] | Unanswered,
) -> Survey:
    """Return the survey with the findings about flows that cannot go on.

    A stall that is not proven is not `urgent`, and becomes a warning. An internal task that `is_over` gets no further
    attempt, and becomes a note. Everything else is a problem.
    """
    findings = list(stall_problems(stalls))
    problems = [*surveyed.problems, *(problem for problem in findings if problem.urgent)]
    notes = list(surveyed.fields.get("notes", ()))
    if not isinstance(internal, Unanswered):
        notes += [as_typed(internal_task_note(task)) for task in internal if task.is_over]
        problems += [internal_task_problem(task) for task in internal if not task.is_over]
    if not isinstance(cancelled, Unanswered):
        problems += map(cancelled_chord_problem, cancelled)
    stalled = [flow_status_fields(stall.flow) for stall in stalls.stalled]
    fields = surveyed.fields | _non_empty_fields(flows_stalled=stalled, flows_unchecked=stalls.unchecked, notes=notes)
    unanswered = surveyed.unanswered + _describe_unanswered({"internal tasks": internal, "cancelled chords": cancelled})
    return Survey(fields, problems, unanswered, [problem for problem in findings if not problem.urgent])


def _describe_unanswered(answers: dict[str, object]) -> list[str]:
    return [f"{name}: {answer.reason}" for name, answer in answers.items() if isinstance(answer, Unanswered)]


def _non_empty_fields(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _outbox_fields(outbox: OutboxSummary, lost: RecentLostTasks | Unanswered) -> dict[str, Any]:
    """Return the outbox's fields."""
    fields: dict[str, Any] = {
        "outbox_waiting": outbox.waiting,
        "outbox_refused": outbox.refused,
        "outbox_behind_s": round(outbox.behind_s, 1),
    }
    fields |= _non_empty_fields(outbox_changed_keys=outbox.changed.keys)
    if not isinstance(lost, Unanswered):
        fields |= _non_empty_fields(
            outbox_lost_at_least=len(lost.tasks.keys),
            outbox_not_compared_until=lost.since and format_time(lost.since),
            outbox_lost_unknown=lost.unfinished and as_typed(lost.unfinished),
        )
    return fields


def _flow_fields(flows: FlowOverview) -> dict[str, Any]:
    """Return the number of waiting flows, and list those in trouble."""
    return {"flows_waiting": flows.waiting} | _non_empty_fields(
        flows=[flow_status_fields(flow) for flow in (*flows.held, *flows.lost, *flows.failed)],
        notes=[as_typed(note) for note in describe_failed_chords(flows)],
    )


def _backlog_fields(backlog: Backlog, quarantined: int) -> dict[str, Any]:
    """Return the backlog's fields."""
    fields: dict[str, Any] = {}
    for state, number in backlog.deliveries.items():
        name = f"deliveries_{state.value.lower()}"
        fields[name] = number
        if state in backlog.capped:
            fields[f"{name}_capped"] = True
    fields["behind_s"] = round(backlog.behind_s, 1)
    # Most events in the quarantine are also failing in Orbit, so a sum would count them twice.
    fields["failing"] = max(backlog.failing.total(), quarantined)
    fields["failing_by_cause"] = {cause or "unknown": count for cause, count in backlog.failing.most_common()}
    return fields | _non_empty_fields(failing_uncounted=backlog.uncounted)


async def result_or_unanswered(query: Coroutine[Any, Any, T]) -> T | Unanswered:
    """Return the result of a query, or the reason why it has failed."""
    try:
        return await query
    except (DatabaseError, OrbitError) as error:
        return Unanswered(explain_error(error))
    except (OSError, HTTPException) as error:
        return Unanswered(f"no answer ({type(error).__name__})")


async def _read_database_fields(
    lanes: LanePool, client: OrbitClient, settings: ConsumeSettings, *, is_brief: bool
) -> dict[str, Any] | Unanswered:
    """Return the fields that come from the database, or `Unanswered` if a table is missing."""
    queries = Queries(lanes, **settings.scope, budget_s=QUERY_TIMEOUT_S)
    tables = await queries.tables()
    fields: dict[str, Any] = {}
    for name, table in (("inbox", "receiver_inbox"), ("views", "receiver_task_views")):
        if table not in tables.sizes:
            return Unanswered(f"there is no table {table}; {_NO_TABLE_ADVICE}")
        fields[f"{name}_rows_estimate"], fields[f"{name}_bytes"] = tables.sizes[table]
    symptoms = fields[SYMPTOMS_KEY] = await read_symptoms(lanes, settings, QUERY_TIMEOUT_S)
    if lease := symptoms["beat"]:
        beat = BeatStore(lanes, settings.scope, budget_s=QUERY_TIMEOUT_S)
        fields |= beat_status_fields(lease, [] if is_brief else await beat.entries(lease))
    # `check_quarantine` returns the reason why the quarantine cannot be used, or None if it can.
    # With a reason, the field stays None, which `Survey.all_problems` reports.
    fields["quarantined"] = None
    if not await lanes.read(check_quarantine, budget_s=QUERY_TIMEOUT_S):
        open_ids = await Quarantine(lanes, **settings.scope).open_delivery_ids()
        if settings.subscription_id:
            with suppress(OrbitError):  # the query for the backlog reports this error
                open_ids -= await discarded_in_orbit(client, settings.subscription_id, open_ids)
        fields["quarantined"] = len(open_ids)
    try:
        oldest, newest = await queries.time_range()
        if tables.searchable and not is_brief:
            (fields["stored_last_24_h"],) = await queries.count_stored([(tables.now - DAY, tables.now + DAY)])
    except TooLarge as error:  # the inbox has too many rows to search without an index by time
        fields[SYMPTOMS_KEY]["storing"] = None
        return fields | {"note": str(error)}
    if oldest is not None and newest is not None:
        fields |= {"oldest_event_at": format_time(oldest), "newest_event_at": format_time(newest)}
        # This is one more argument for `find_problems`: whether an event was stored a moment ago.
        fields[SYMPTOMS_KEY]["storing"] = (tables.now - newest).total_seconds() < RECENTLY_STORED_S
    return fields


async def _check_missing_events(check: LossCheck, deletion_fields: dict[str, Any], within_s: float) -> dict[str, Any]:
    """Count the missing events here, so that `status` does not depend on a running receiver. Return the fields.

    Orbit deletes old events, so those cannot be compared or fetched again. Two fields say so: `not_compared_until` is
    the time up to which it has deleted them, and `gone_at_least` counts those of them that the database is known to
    lack. They are added to `deletion_fields` instead of being returned, so that they survive a later error.
    """
    try:
        async with asyncio.timeout(within_s):
            if until := await check.permanent_losses.removed_until():
                deletion_fields["not_compared_until"] = until
            if gone := await check.permanent_losses.find():
                deletion_fields["gone_at_least"] = len(gone)
            return {"missing_at_least": len(await check.find_missing())}
    except NodeTooOld as error:
        return {"missing_unknown": str(error)}
    except TimeoutError:
        return {"missing_unknown": as_typed("too many events to compare; run: receiver replay --missing --dry-run")}
