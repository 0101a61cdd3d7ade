"""`receiver doctor`: run the checks that `receiver consume` runs at its start, and give advice for each problem.

In a project that shows no sign of using Orbit, the command only checks what `first_time` needs.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import configure_logging, importing_application
from orbit.runtime.output import write_lines
from orbit.runtime.settings import SettingsError
from orbit.runtime.variables import VARIABLES
from orbit.sdk import OrbitClient
from orbit.terminal.durations import in_words
from orbit.terminal.lines import line, members
from receiver import features
from receiver.cli.commands.doctor_database import INBOX_ONLY, diagnose_database
from receiver.cli.commands.prepare import export_project_handler
from receiver.cli.commands.status import survey_receiver
from receiver.core.command.check import Check, CheckState, check_ignored_settings
from receiver.core.command.collations import check_collations
from receiver.core.command.orbit_access import get_orbit_variables, may_start_orbit
from receiver.core.command.run import EXIT_FAILURE, connect_orbit_and_database, run_or_exit
from receiver.core.consume.subscription import find_subscription
from receiver.core.fatal_errors import expected_errors, explain_error
from receiver.core.ignored_settings import check_retention_setting
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.retention.requirements import find_unmet_requirements
from receiver.core.settings import SETTINGS_ERRORS, find_wrong_settings, load_consume_settings, load_dsn
from receiver.core.setup import StartRefused, advice
from receiver.core.setup.node import check_node
from receiver.core.setup.subscribe import with_subscription

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Mapping

    from receiver.core.observe.survey import Survey
    from receiver.core.settings import ConsumeSettings

_DELIVERY_SECTIONS: Final = frozenset({"OrbitDeliveriesExpired", "OrbitDeliveriesWait", "ReceiverRefusesEvents"})
"""Scripts know the problems of deliveries as the check "subscription", whichever part is at fault."""


def doctor(*, as_json: bool) -> None:
    """Print the checks, and exit with 1 if one has failed."""
    configure_logging("ERROR")
    checks = _diagnose_without_orbit(as_json=as_json) or diagnose(_prepare_orbit_variables(as_json=as_json))
    if run_or_exit(_print_checks(checks, as_json=as_json)):
        raise SystemExit(EXIT_FAILURE)


def _diagnose_without_orbit(*, as_json: bool) -> AsyncIterator[Check] | None:
    """Return None if the project uses an Orbit. Exit if only the database could tell, and it cannot be queried."""
    try:
        return next(filter(None, (feature.diagnose_without_orbit() for feature in features.installed())), None)
    except SETTINGS_ERRORS as error:
        problem = Check(
            CheckState.FAILED, "settings", str(error), find_wrong_settings(VARIABLES).get(str(error), UNSET)
        )
    except DatabaseError as error:
        problem = Check(CheckState.FAILED, "server and tables", explain_error(error))
    _print_check(problem, as_json=as_json)
    raise SystemExit(EXIT_FAILURE)


def _prepare_orbit_variables(*, as_json: bool) -> Mapping[str, str]:
    """Return the environment with Orbit's address and token. Exit if an embedded Orbit cannot be started."""
    export_project_handler()
    try:
        return get_orbit_variables()
    except (StartRefused, DatabaseError) as error:
        _print_check(Check(CheckState.FAILED, "embedded Orbit", explain_error(error)), as_json=as_json)
        if isinstance(error, StartRefused):
            run_or_exit(_print_checks(_diagnose_collations(), as_json=as_json))
        raise SystemExit(EXIT_FAILURE) from None
    except SETTINGS_ERRORS as error:
        if may_start_orbit({}):  # whatever the variables say, the project itself asks for an embedded one
            _print_check(Check(CheckState.FAILED, "settings", str(error)), as_json=as_json)
            raise SystemExit(EXIT_FAILURE) from None
        # Go on with the plain environment, so that `diagnose` reports this wrong setting together with all others.
        return VARIABLES


async def _diagnose_collations() -> AsyncIterator[Check]:
    """A node that refuses converted tables refers to this check. Any other failure of it has been printed already."""
    with suppress(DatabaseError, *SETTINGS_ERRORS):
        async with Lane(load_dsn(VARIABLES), name="receiver-doctor") as lane:
            for check in await lane.read(check_collations, budget_s=CALL_TIMEOUT_S):
                yield check


async def _print_checks(checks: AsyncIterator[Check], *, as_json: bool) -> bool:
    """Print each check as soon as it is done, and return whether any has failed."""
    failed = False
    async for check in checks:
        _print_check(check, as_json=as_json)
        failed |= check.state is CheckState.FAILED
    return failed


def _print_check(check: Check, *, as_json: bool) -> None:
    detail = check.detail and as_typed(check.detail)
    remedy = check.advice and as_typed(check.advice)
    printed = Check(check.state, check.check, detail, remedy)
    write_lines(line(members(printed), as_json=True) if as_json else printed.text())


async def diagnose(variables: Mapping[str, str]) -> AsyncIterator[Check]:
    """Yield the result of each check. Checks that need a setting that is wrong are left out."""
    # Checking the settings imports the user's handler, whose module must be able to configure logging.
    with importing_application():
        problems = find_wrong_settings(variables)
    for problem, remedy in problems.items():
        yield Check(CheckState.FAILED, "settings", problem, remedy)
    settings = None if problems else load_consume_settings(variables)
    subscribed = False
    for check in check_ignored_settings(settings):
        yield check
    if settings is not None:
        settings, subscription_check = await _check_subscription(settings)
        subscribed = subscription_check.state is not CheckState.FAILED
        yield subscription_check
    try:
        dsn = load_dsn(variables)
    except SETTINGS_ERRORS:
        return  # the wrong DSN is among the problems above, and all remaining checks need the database
    can_start = subscribed
    async for check in diagnose_database(dsn, settings, subscribed=subscribed):
        can_start &= check.state is not CheckState.FAILED
        if check is INBOX_ONLY and settings is not None:
            settings = replace(settings, inbox_only=True)
        yield check
    if settings is not None and can_start:
        for check in await _check_retention(settings):
            yield check
        for check in _checks_from_survey(await survey_receiver(settings, http=None)):
            yield check


def _checks_from_survey(survey: Survey) -> Iterator[Check]:
    """Turn what `receiver status` finds into checks. None of them fails, because none prevents a start."""
    for reason in survey.unanswered:
        yield Check(CheckState.WARNING, "events", f"not checked: {reason}")
    # Orbit has deleted the events up to `not_compared_until`, but keeps the ids of the last ones. `gone_at_least` is
    # set if the database lacks some.
    if until := survey.fields.get("not_compared_until"):
        detail = f"Orbit has removed those up to {until}, so only the last of them were compared"
        has_lost_events = "gone_at_least" in survey.fields
        yield Check(CheckState.WARNING if has_lost_events else CheckState.OK, "events", detail)
    for problem in (*survey.problems, *survey.warnings):
        name = {"Orbit": "subscription", "outbox": "outbox", "beat": "beat"}.get(problem.source, "events")
        if problem.source in {"handler", "receiver"} and problem.section in _DELIVERY_SECTIONS:
            name = "subscription"
        yield Check(CheckState.WARNING, name, problem.title, problem.todo)


async def _check_subscription(settings: ConsumeSettings) -> tuple[ConsumeSettings, Check]:
    """Check the subscription in Orbit. Also return the settings, which then have its id."""
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await check_node(client)
            settings = await with_subscription(settings, client)
            await find_subscription(client, settings)
    except expected_errors() as error:
        return settings, Check(CheckState.FAILED, "subscription", explain_error(error), advice.for_subscription(error))
    return settings, Check(CheckState.OK, "subscription")


async def _check_retention(settings: ConsumeSettings) -> list[Check]:
    """Check that `receiver work` can delete old tasks, if it is configured to do so."""
    if settings.retention is None:
        return []
    try:
        check_retention_setting(settings)
    except SettingsError as error:
        return [Check(CheckState.FAILED, "retention", str(error))]
    try:
        async with connect_orbit_and_database(settings, "receiver-doctor") as (client, lane):
            failures = [
                Check(CheckState.FAILED, "retention", *unmet) for unmet in await find_unmet_requirements(client, lane)
            ]
    except expected_errors() as error:
        return [Check(CheckState.FAILED, "retention", explain_error(error))]
    keep_finished, keep_failed = map(in_words, settings.retention)
    return failures or [
        Check(CheckState.OK, "retention", f"`receiver work` keeps tasks for {keep_finished}, if failed {keep_failed}")
    ]
