"""Run all health checks of a receiver against its database and Orbit, and collect the findings in a `Survey`.

This needs no running receiver. A check that fails does not raise: it returns `Unanswered`, whose reason the survey
reports beside the other checks' findings.

After a restore from a backup, the database can lack what Orbit has:

- An event is *missing* if Orbit has it as acknowledged, but the database lacks it. `LossCheck` finds these.
- An event is *gone* if Orbit has since deleted it too, so that no replay can fetch it again.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from http.client import HTTPException
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict, TypeVar

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.page.problem import Problem
from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from orbit.sdk import OrbitClient, OrbitError
from receiver import features
from receiver.core.explanations import explain_error
from receiver.core.observe.backlog import read_backlog
from receiver.core.observe.lag import lag_problem, read_lag
from receiver.core.observe.mistakes import RecordedMistake, read_mistakes
from receiver.core.observe.problems import RECENTLY_STORED_S, find_problems
from receiver.core.observe.unanswered import Unanswered, reason_if_unanswered
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.fence import is_paused
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.core.records.queries import Queries
from receiver.core.repair.reprocess.report import rebuild_problem
from receiver.core.restore.deliveries import discarded_in_orbit
from receiver.core.restore.gap import find_missed
from receiver.core.restore.loss import LossCheck
from receiver.core.settings import ConsumeSettings
from receiver.core.setup.names import read_other_receivers

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from receiver.core.observe.backlog import Backlog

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

T = TypeVar("T")


class Survey(NamedTuple):
    """The `fields` that `receiver status` prints, the problems, and a message for each check that is `unanswered`.

    `warnings` are not certain to be problems, so they change the summary sentence of `status`, but not its exit code.
    """

    fields: dict[str, Any]
    problems: list[Problem]
    unanswered: list[str]
    warnings: Sequence[Problem] = ()
    backlog: Backlog | None = None

    @property
    def all_problems(self) -> list[Problem]:
        """Everything for which `status` exits with 1."""
        problems = list(self.problems)
        for message in self.unanswered:
            source, _, reason = message.partition(": ")
            problems.append(Problem(source=source, title=f"A check got no answer: {source}", advice=reason))
        return problems


@dataclass(kw_only=True)
class Examination:
    """What features get in a survey, and where they add their findings. `run_survey` explains the arguments.

    `loss_check` is None if Orbit does not answer. `is_paused` says that a receiver waits for the end of a restore.
    """

    settings: ConsumeSettings
    client: OrbitClient
    lanes: LanePool
    loss_check: LossCheck | None
    compare_s: float
    is_brief: bool
    is_paused: bool
    fields: dict[str, Any]
    problems: list[Problem] = field(default_factory=list)
    warnings: list[Problem] = field(default_factory=list)
    unanswered: list[str] = field(default_factory=list)

    def add_unless_empty(self, **fields: object) -> None:
        self.fields |= non_empty_fields(**fields)

    async def ask(self, name: str, query: Coroutine[Any, Any, T]) -> T | None:
        """Return the result of a query, or note that it got no answer and return None. Safe to cancel."""
        if isinstance(answer := await result_or_unanswered(query), Unanswered):
            self.unanswered.append(f"{name}: {answer.reason}")
            return None
        return answer


class Symptoms(TypedDict):
    """What the receiver's tables and settings show of trouble. These are keyword arguments of `find_problems`."""

    mistakes: list[RecordedMistake]
    paused: bool
    rebuild: Problem | None


async def read_symptoms(lanes: LanePool, settings: ConsumeSettings, budget_s: float) -> Symptoms:
    """Read the symptoms from the database. Raises NotCommitted. Safe to cancel."""
    return Symptoms(
        mistakes=[] if settings.inbox_only else await read_mistakes(lanes, settings),
        paused=not settings.inbox_only and bool(await is_paused(lanes, settings.scope)),
        rebuild=None if settings.inbox_only else await rebuild_problem(lanes, settings.scope),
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
    loss_check = None
    if not (settings.inbox_only or isinstance(database, Unanswered) or isinstance(backlog, Unanswered)):
        loss_check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        missing_fields = await result_or_unanswered(_check_missing_events(loss_check, deletion_fields, compare_s))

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
        fields |= _backlog_fields(backlog)
    symptoms = fields.pop(SYMPTOMS_KEY, {})
    doubt_s = fields.pop(UNCONFIRMED_AGE_KEY, 0.0)
    examination = Examination(
        settings=settings,
        client=client,
        lanes=lanes,
        loss_check=loss_check,
        compare_s=compare_s,
        is_brief=is_brief,
        is_paused=symptoms.get("paused", False),
        fields=fields | deletion_fields,
        unanswered=_describe_unanswered({"receiver": instance, "missing events": missing_fields}),
    )
    if "missing_unknown" in fields:
        examination.unanswered.append(f"missing events: {fields['missing_unknown']}")
    missed = None
    if loss_check is not None and not isinstance(missing_fields, Unanswered):
        missed = await examination.ask("missed results", find_missed(client, lanes, settings))
    database_problem = reason_if_unanswered(database)
    if database_problem is None and not (settings.inbox_only or examination.is_paused):
        lag = await examination.ask("database", read_lag(lanes, settings.scope))
        examination.warnings += [] if lag is None else [lag_problem(lag)]
    for feature in () if settings.inbox_only else features.installed():
        if database_problem is None:
            database_problem = reason_if_unanswered(await result_or_unanswered(feature.examine(examination)))
    problems = find_problems(
        checks,
        database_problem,
        backlog,
        settings.subscription_id,
        quarantined=fields.get("quarantined"),
        missing=fields.get("missing_at_least"),
        gone=deletion_fields.get("gone_at_least", 0),
        missed=missed or (),
        doubt_s=doubt_s,
        of_features=examination.problems,
        **symptoms,
    )
    known_backlog = None if isinstance(backlog, Unanswered) else backlog
    return Survey(examination.fields, problems, examination.unanswered, examination.warnings, known_backlog)


async def _read_backlog(
    settings: ConsumeSettings, client: OrbitClient, lanes: LanePool, failed_lookup: Unanswered | None
) -> Backlog | Unanswered:
    if failed_lookup is not None:
        return failed_lookup
    quarantine = None if settings.inbox_only else Quarantine(lanes, **settings.scope)
    return await result_or_unanswered(read_backlog(client, settings.subscription_id, quarantine))


def _describe_unanswered(answers: dict[str, object]) -> list[str]:
    return [f"{name}: {answer.reason}" for name, answer in answers.items() if isinstance(answer, Unanswered)]


def non_empty_fields(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _backlog_fields(backlog: Backlog) -> dict[str, Any]:
    """Return the backlog's fields."""
    fields: dict[str, Any] = {}
    for state, number in backlog.deliveries.items():
        name = f"deliveries_{state.value.lower()}"
        fields[name] = number
        if state in backlog.capped:
            fields[f"{name}_capped"] = True
    fields["behind_s"] = round(backlog.behind_s, 1)
    fields["failing"] = backlog.failed.total
    fields["failing_by_cause"] = {cause or "unknown": count for cause, count in backlog.failed.by_cause.most_common()}
    return fields | non_empty_fields(failing_uncounted=backlog.failed.uncounted)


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
    fields[SYMPTOMS_KEY] = await read_symptoms(lanes, settings, QUERY_TIMEOUT_S)
    if not settings.inbox_only:
        fields |= non_empty_fields(other_receivers=await read_other_receivers(lanes, settings.scope))
        quarantine = Quarantine(lanes, **settings.scope)
        fields |= non_empty_fields(discarded_last_24_h=await quarantine.count_discarded(since=tables.now - DAY))
        open_ids = await quarantine.open_delivery_ids()
        if settings.subscription_id:
            with suppress(OrbitError):  # the query for the backlog reports this error
                open_ids -= await discarded_in_orbit(client, settings.subscription_id, open_ids)
        fields["quarantined"] = len(open_ids)
        taken_back = await quarantine.list_discarded(None, MAX_EVENTS, only_requested=True)
        fields[SYMPTOMS_KEY]["taken_back"] = len(taken_back)
    oldest, newest = await queries.time_range()
    if not is_brief:
        (fields["stored_last_24_h"],) = await queries.count_stored([(tables.now - DAY, tables.now + DAY)])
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
    except TimeoutError:
        return {"missing_unknown": as_typed("too many events to compare; run: receiver replay --missing --dry-run")}
