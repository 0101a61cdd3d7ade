"""The requests that `receiver work` makes to Orbit at startup, before it takes any work."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.patterns import in_words
from orbit.protocol.http.permissions import Permission, with_option
from orbit.runtime.logs import get_logger
from orbit.sdk import HTTPError, InvalidConfiguration, InvalidRequest, OrbitClient
from orbit.sdk.version import check_version
from orbit.terminal.lines import printable
from receiver.core.setup.subscribe import subscribe, with_subscription

if TYPE_CHECKING:
    from orbit.protocol.http.schedules import Schedule, ScheduleSummary
    from receiver.app.definition import App
    from receiver.core.settings import ConsumeSettings

_REQUIRED_PERMISSIONS: Final = (
    Permission.TASKS_SUBMIT,
    Permission.WORKERS_CONNECT,
    Permission.WORKERS_CONSUME,
    Permission.EVENTS_READ,
    Permission.EVENTS_CONSUME,
)

_log: Final = get_logger(__name__)


async def ensure_subscription(app: App, settings: ConsumeSettings) -> ConsumeSettings:
    """Check the permissions, and return the settings with their subscription. Safe to cancel and to repeat.

    A subscription is only created if the queue has none. Otherwise, a mistyped RECEIVER_NAME would create a second one,
    and every result would be handled twice. Raises OrbitError, and InvalidConfiguration.
    """
    async with OrbitClient(settings.url, settings.credentials) as client:
        answer = await client.get_permissions()
        check_version(answer.version)  # before anything is changed there
        granted = answer.permissions
        can_look_up = not settings.subscription_id and Permission.EVENTS_READ in granted
        needs_subscription = can_look_up and not (await client.list_subscriptions()).subscriptions
    needed: list[Permission] = list(_REQUIRED_PERMISSIONS)
    if needs_subscription:
        needed.append(Permission.EVENTS_MANAGE)
    if app.celery is not None:
        # After `retry()`, a new task goes on with the work, and the worker ends the old one as CANCELLED. Orbit only
        # accepts that after a request to cancel it.
        needed.append(Permission.TASKS_CANCEL)
    if any(task.schedule for task in app.tasks):
        needed.append(Permission.SCHEDULES_MANAGE)
    if missing := [with_option(permission) for permission in needed if permission not in granted]:
        raise InvalidConfiguration(
            f"the credential lacks {', '.join(missing)}; make a new one with `orbit-admin credentials create`, and add"
            " these options"
        )
    if not needs_subscription:
        return await with_subscription(settings)
    subscription_id = (await subscribe(settings)).subscription_id
    # The user of an embedded Orbit never deals with subscriptions.
    if settings.embedded:
        _log.debug("subscription created", subscription_id=subscription_id)
    else:
        _log.info("subscription created", subscription_id=subscription_id)
    return dataclasses.replace(settings, subscription_id=subscription_id)


async def declare_schedules(app: App, settings: ConsumeSettings) -> None:
    """Declare the app's schedules, end those that it switches off, and log each change. Safe to cancel and to repeat.

    A schedule that the code does not mention only gets a warning, because it may belong to a newer version of the app.
    Raises OrbitError, and InvalidConfiguration.
    """
    wanted = {task.name: task.schedule for task in app.tasks if task.schedule}
    switched_off = {task.name for task in app.tasks if task.ends_schedule}
    async with OrbitClient(settings.url, settings.credentials) as client:
        # An app without schedules need not have this permission, and then cannot look for old ones either.
        if not wanted and Permission.SCHEDULES_MANAGE not in (await client.get_permissions()).permissions:
            return
        existing = await _list_schedules(client)
        for name, schedule in wanted.items():
            declared = await _declare(client, schedule)
            if name not in existing:
                _log.info("schedule created", name=name)
            elif declared.updated_at != existing[name].updated_at:
                _log.info("schedule changed", name=name)
        for name, summary in existing.items():
            # A schedule that is not named after its task was made by hand or by another program, and is left alone. So
            # is a paused one, so that it is still paused if a later release brings it back.
            if name in wanted or summary.handler != name or summary.paused:
                continue
            if name in switched_off:
                await client.delete_schedule(name)
                _log.warning("schedule ended", name=name, reason="its task has cron=None or every_s=None")
            else:
                todo = f"if it is no longer wanted, run: orbit schedule delete {name}"
                _log.warning("schedule not in the code", name=name, todo=todo)


async def _declare(client: OrbitClient, schedule: dict[str, Any]) -> Schedule:
    try:
        return await client.schedule(**schedule)
    except InvalidRequest as error:
        reason = str(error)
    except HTTPError as error:
        if error.code != ErrorCode.INVALID_ARGUMENT:
            raise
        # Orbit's message can quote a regular expression, which `in_words` replaces with a description.
        reason = printable(in_words(error.message or ""))
    raise InvalidConfiguration(f"the schedule of {schedule['name']}: {reason}")


async def _list_schedules(client: OrbitClient) -> dict[str, ScheduleSummary]:
    schedules: dict[str, ScheduleSummary] = {}
    after = None
    while True:
        page = await client.list_schedules(after=after)
        schedules |= {schedule.name: schedule for schedule in page.schedules}
        if not (after := page.next or None):
            return schedules
