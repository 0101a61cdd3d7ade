"""The options of a task's definition: the defaults of its submissions, and its schedule."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from orbit.protocol.http.tasks import Name
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from receiver.app.signatures import check_payload
from receiver.outbox.request import Options, row_of

if TYPE_CHECKING:
    from datetime import timedelta
    from zoneinfo import ZoneInfo

    from orbit.sdk import CatchUp, Overlap
    from orbit.sdk.runner.handlers import RegisteredHandler

_TIMES: Final = ("cron", "every_s")
_OF_SCHEDULE: Final = (*_TIMES, "zone", "catch_up", "catch_up_limit", "overlap", "payload")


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
    defaults = cast("Options", {key: one for key, one in options.items() if key not in _OF_SCHEDULE})
    row_of(name, None, "key", defaults)
    return defaults


def merged(defaults: Options, given: Options) -> Options:
    """Return the options of one submission."""
    return {**defaults, **given}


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
    try:
        msgspec.convert(name, Name)
        check_payload(name, handler, options.get("payload"))
    except msgspec.ValidationError:
        raise InvalidConfiguration(f"task {name}: the name of a schedule has at most 64 characters") from None
    except InvalidRequest as error:
        raise InvalidConfiguration(f"{error}; give the schedule's tasks one with payload=") from None
    return {"name": name, "handler": name, "payload": None, **options}
