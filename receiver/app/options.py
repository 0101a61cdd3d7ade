"""Validate the options of `@app.task`, and split them into the defaults of its submissions and its schedule.

An option can come from three places, and a later one wins: the App's `defaults`, the task's definition, and the call
that submits it. Definitions are checked when they are imported, so that a mistake shows before any task is sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.convert import convert
from orbit.protocol.http.schedules import DeclareSchedule
from orbit.protocol.http.tasks import Name
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.submission import task_of
from orbit.sdk.timing import check_cron, doubt_about_zone, timing_of
from orbit.sdk.usercode.definitions import warn
from orbit.sdk.usercode.results import written
from orbit.sdk.usercode.standins import plain
from receiver.app.queues import parse_queue_name
from receiver.app.retries import parse_retry_on
from receiver.app.signatures import check_payload
from receiver.outbox import after
from receiver.outbox.request import Options, build_row, check_option_names

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import timedelta
    from zoneinfo import ZoneInfo

    from orbit.sdk import CatchUp, Overlap
    from orbit.sdk.runner.handlers import RegisteredHandler

_TRIGGER_OPTIONS: Final = ("cron", "every_s")
_TIMING_OPTIONS: Final = (*_TRIGGER_OPTIONS, "zone", "catch_up", "catch_up_limit", "overlap")
_SCHEDULE_OPTIONS: Final = (*_TIMING_OPTIONS, "payload")
_START_OPTIONS: Final = frozenset({"delay_s", "not_before"})
_WORKER_OPTIONS: Final = ("queue_name", "retry_on", "exactly_once", "encrypted")
"""A submission cannot set these, and they are not sent to Orbit as options of a task or a schedule."""
_NOT_ALLOWED_AS_DEFAULTS: Final = frozenset(
    {*_SCHEDULE_OPTIONS, "not_before", "queue_id", "exactly_once", *after.OPTIONS}
)


class TaskDefaults(Options, total=False):
    """The options of `submit`, and those for the worker, which only a definition can have."""

    queue_name: str | Enum | None
    retry_on: type[Exception] | Iterable[type[Exception]] | None
    encrypted: bool | None


class TaskOptions(TaskDefaults, total=False):
    """The options of a task, with those of `OrbitClient.schedule`. `payload` is the payload of each scheduled task."""

    exactly_once: bool
    cron: str | None
    every_s: float | timedelta | None
    zone: str | ZoneInfo | None
    catch_up: CatchUp | str
    catch_up_limit: int
    overlap: Overlap | str
    payload: object


def parse_app_defaults(setting: object, where: str) -> TaskDefaults:
    """Check the defaults for all tasks of an app. Raises InvalidConfiguration, which begins with `where`."""
    if setting is None:
        return {}
    if not isinstance(setting, Mapping):
        example = '{"max_attempts": 3}'
        raise InvalidConfiguration(f"{where}: must be a dict, such as {example}, not {type(setting).__name__}")
    known = TaskOptions.__annotations__.keys() - _NOT_ALLOWED_AS_DEFAULTS
    if unknown := setting.keys() - known:
        raise InvalidConfiguration(f"{where}: cannot have {min(map(repr, unknown))}, only {', '.join(sorted(known))}")
    defaults: Any = dict(setting)
    try:
        submission_defaults("task", defaults)  # only for its checks, with a made-up task name
        defaults["queue_name"] = parse_queue_name(defaults.get("queue_name"))
        defaults["retry_on"] = parse_retry_on(defaults.get("retry_on"))
    except (InvalidRequest, InvalidConfiguration) as error:
        raise InvalidConfiguration(f"{where}: {error}") from None
    return cast("TaskDefaults", defaults)


def submission_defaults(name: str, options: TaskOptions) -> Options:
    """Return the options that each submission of a task starts with. Raises TypeError and InvalidRequest."""
    check_option_names(options, TaskOptions.__annotations__)
    if misplaced := options.keys() & set(after.OPTIONS):
        raise TypeError(f"{min(misplaced)} belongs in a submission, and not in @app.task")
    defaults = cast(
        "Options", {key: value for key, value in options.items() if key not in (*_SCHEDULE_OPTIONS, *_WORKER_OPTIONS)}
    )
    # Build a row for a made-up submission, only for its errors.
    build_row(name, None, "key", defaults)
    return defaults


def merge_options(defaults: Options, overrides: Options) -> Options:
    """Return the options of one submission. Either `delay_s` or `not_before` in the call replaces both defaults."""
    if misplaced := overrides.keys() & _WORKER_OPTIONS:
        raise TypeError(f"{min(misplaced)} is for the worker, so it belongs in @app.task, and not in a submission")
    check_option_names(overrides, Options.__annotations__)
    if any(overrides.get(name) is not None for name in _START_OPTIONS):
        defaults = cast("Options", {name: value for name, value in defaults.items() if name not in _START_OPTIONS})
    return {**defaults, **overrides}


def switches_schedule_off(options: TaskOptions) -> bool:
    """Whether a definition gives `cron` or `every_s` only as None, as `cron=settings.NIGHTLY` can."""
    triggers = [options.get(name) for name in _TRIGGER_OPTIONS if name in options]
    return bool(triggers) and all(value is None for value in triggers)


def build_schedule(name: str, handler: RegisteredHandler, options: TaskOptions) -> dict[str, Any] | None:
    """Return the keyword arguments of `OrbitClient.schedule`, or None. Raises InvalidConfiguration."""
    if not options.keys() & set(_SCHEDULE_OPTIONS) or switches_schedule_off(options):
        return None
    if sum(options.get(trigger) is not None for trigger in _TRIGGER_OPTIONS) != 1:
        raise InvalidConfiguration(f"task {name}: a schedule needs either cron or every_s")
    if refused := options.keys() & {"queue_id", "not_before"}:
        raise InvalidConfiguration(f"task {name}: a schedule cannot have {min(refused)}")
    _check_timing(name, options)
    try:
        msgspec.convert(name, Name)  # the schedule has the task's name, which must fit Orbit's type for it
        payload = check_payload(name, handler, options.get("payload"))
    except msgspec.ValidationError:
        raise InvalidConfiguration(f"task {name}: the name of a schedule has at most 64 characters") from None
    except InvalidRequest as error:
        raise InvalidConfiguration(f"{error}; give the schedule's tasks one with payload=") from None
    schedule_options = {key: value for key, value in options.items() if key not in _WORKER_OPTIONS}
    return {"name": name, "handler": name, **schedule_options, "payload": payload}


def _check_timing(name: str, options: TaskOptions) -> None:
    """Validate a schedule's timing as Orbit would. Raises InvalidConfiguration, and warns of a doubtful time zone."""
    try:
        timing = timing_of(**{key: value for key, value in options.items() if key in _TIMING_OPTIONS})  # type: ignore[arg-type]
        if (cron := options.get("cron")) is not None:
            check_cron(cron.value if isinstance(cron, Enum) else plain(cron))
        # Encode a request for this schedule, with a made-up queue id, and parse it as Orbit does, only for its errors.
        convert(written(DeclareSchedule(task=task_of("0" * 32, name, None), **timing)), DeclareSchedule)
        if timing["zone"] and cron is None:
            raise InvalidRequest("zone: is only for cron")
        if timing["zone"] and (zone_warning := doubt_about_zone(timing["zone"])):
            warn(f"task {name}: {zone_warning}")
    except (InvalidRequest, InvalidValue) as error:
        raise InvalidConfiguration(f"task {name}: {error}") from None
