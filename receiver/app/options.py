"""The options of a task's definition: the defaults of its submissions, and its schedule."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.convert import convert
from orbit.protocol.http.schedules import DeclareSchedule
from orbit.protocol.http.tasks import Name
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.submission import TIMEOUT_S, seconds, task_of
from orbit.sdk.timing import check_cron, doubt_about_zone, timing_of
from orbit.sdk.usercode.definitions import warn
from orbit.sdk.usercode.results import written
from orbit.sdk.usercode.standins import plain
from receiver.app.signatures import check_payload
from receiver.outbox.request import Options, check_names, row_of

if TYPE_CHECKING:
    from datetime import timedelta
    from zoneinfo import ZoneInfo

    from orbit.sdk import CatchUp, Overlap
    from orbit.sdk.runner.handlers import RegisteredHandler

_TIMES: Final = ("cron", "every_s")
_TIMING: Final = (*_TIMES, "zone", "catch_up", "catch_up_limit", "overlap")
_OF_SCHEDULE: Final = (*_TIMING, "payload")
_STARTS: Final = frozenset({"delay_s", "not_before"})


class TaskOptions(Options, total=False):
    """The options of `submit` and of `OrbitClient.schedule`. `payload` is the payload of each scheduled task."""

    cron: str | None
    every_s: float | timedelta | None
    zone: str | ZoneInfo | None
    catch_up: CatchUp | str
    catch_up_limit: int
    overlap: Overlap | str
    payload: object


def defaults_of(name: str, options: TaskOptions) -> Options:
    """Return the options that each submission starts with. Raises what `row_of` raises, so already at the import."""
    check_names(options, TaskOptions.__annotations__)
    defaults = cast("Options", {key: one for key, one in options.items() if key not in _OF_SCHEDULE})
    row_of(name, None, "key", defaults)
    return defaults


def merged(defaults: Options, given: Options) -> Options:
    """Return the options of one submission. A start that the call gives, in either form, replaces the definition's."""
    if any(given.get(name) is not None for name in _STARTS):
        defaults = cast("Options", {name: one for name, one in defaults.items() if name not in _STARTS})
    return _with_room({**defaults, **given})


def _with_room(options: Options) -> Options:
    """Let the default of `timeout_s` grow with `attempt_timeout_s`, which it would otherwise cut short."""
    attempt_s = options.get("attempt_timeout_s")
    if "timeout_s" in options or attempt_s is None or seconds(attempt_s, "attempt_timeout_s") <= TIMEOUT_S:
        return options
    return {**options, "timeout_s": attempt_s}


def ends_schedule(options: TaskOptions) -> bool:
    """Whether a definition switches its schedule off, as `cron=settings.NIGHTLY` can with None."""
    times = [options.get(name) for name in _TIMES if name in options]
    return bool(times) and all(one is None for one in times)


def schedule_of(name: str, handler: RegisteredHandler, options: TaskOptions) -> dict[str, Any] | None:
    """Return the keyword arguments of `OrbitClient.schedule`, or None. Raises InvalidConfiguration."""
    if not options.keys() & set(_OF_SCHEDULE) or ends_schedule(options):
        return None
    if sum(options.get(time) is not None for time in _TIMES) != 1:
        raise InvalidConfiguration(f"task {name}: a schedule needs either cron or every_s")
    if refused := options.keys() & {"queue_id", "not_before"}:
        raise InvalidConfiguration(f"task {name}: a schedule cannot have {min(refused)}")
    _check_timing(name, options)
    try:
        msgspec.convert(name, Name)
        check_payload(name, handler, options.get("payload"))
    except msgspec.ValidationError:
        raise InvalidConfiguration(f"task {name}: the name of a schedule has at most 64 characters") from None
    except InvalidRequest as error:
        raise InvalidConfiguration(f"{error}; give the schedule's tasks one with payload=") from None
    return {"name": name, "handler": name, "payload": None, **_with_room(options)}


def _check_timing(name: str, options: TaskOptions) -> None:
    try:
        timing = timing_of(**{key: one for key, one in options.items() if key in _TIMING})  # type: ignore[arg-type]
        if (cron := options.get("cron")) is not None:
            check_cron(cron.value if isinstance(cron, Enum) else plain(cron))
        convert(written(DeclareSchedule(task=task_of("0" * 32, name, None), **timing)), DeclareSchedule)
        if timing["zone"] and cron is None:
            raise InvalidRequest("zone: is only for cron")
        if timing["zone"] and (doubt := doubt_about_zone(timing["zone"])):
            warn(f"task {name}: {doubt}")
    except (InvalidRequest, InvalidValue) as error:
        raise InvalidConfiguration(f"task {name}: {error}") from None
