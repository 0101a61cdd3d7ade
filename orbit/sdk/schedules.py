"""The client's methods for schedules, and the keys of their tasks."""

from __future__ import annotations

import logging
from collections.abc import Awaitable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, Literal, Self, TypeVar
from zoneinfo import ZoneInfo

import msgspec
from msgspec import UNSET, UnsetType

from orbit import tracing
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.http.patterns import in_words
from orbit.protocol.http.schedules import (
    CatchUp,
    DeclareSchedule,
    Overlap,
    Schedule,
    ScheduleDeleted,
    SchedulePage,
    ScheduleSummary,
    zone_warning,
)
from orbit.protocol.http.tasks import Name, TaskAccepted
from orbit.protocol.json.values import parse_time
from orbit.protocol.limits import Limits
from orbit.sdk.errors import HTTPError, InvalidRequest
from orbit.sdk.http.access import Access
from orbit.sdk.http.paths import query_of
from orbit.sdk.http.tasks import TaskCalls
from orbit.sdk.http.transport import HTTP
from orbit.sdk.http.waiting import patiently
from orbit.sdk.submission import seconds, task_of
from orbit.sdk.timing import timing_of

T = TypeVar("T")

_log: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Occurrence:
    """The name of the schedule that made a task, and the time in UTC for which it was planned."""

    name: str
    planned_at: datetime

    @classmethod
    def from_key(cls, key: str | None) -> Self | None:
        """Read `context.key` or `event.key`. Return None unless it has the form NAME@TIME."""
        name, _, time = (key or "").partition("@")
        try:
            return cls(msgspec.convert(name, Name), parse_time(time, "key"))
        except (msgspec.ValidationError, InvalidValue):
            return None


class ScheduleMethods:
    """A part of OrbitClient. All methods need `schedules:manage`."""

    limits: Limits
    _access: Access
    _http: HTTP
    _tasks: TaskCalls

    async def schedule(
        self,
        name: str,
        handler: str,
        payload: object,
        *,
        cron: str | None = None,
        zone: str | ZoneInfo | None = None,
        every_s: float | timedelta | None = None,
        catch_up: CatchUp | str = CatchUp.LATEST,
        catch_up_limit: int = 100,
        overlap: Overlap | str = Overlap.SKIP,
        labels: dict[str, str] | None = None,
        version: str = "v1",
        payload_version: str = "v1",
        max_attempts: int = 1,
        idempotent: bool = False,
        priority: int = 0,
        concurrency_key: str | None = None,
        timeout_s: float | timedelta | UnsetType | None = UNSET,
        attempt_timeout_s: float | timedelta | None = 300,
        retry_delay_s: float | timedelta | None = None,
        retry_max_delay_s: float | timedelta | None = None,
        delay_s: float | timedelta | None = 0,
        patience_s: float | timedelta = 30,
    ) -> Schedule:
        """Have Orbit submit a task at the times of `cron` in `zone` (by default UTC), or each `every_s` seconds.

        Safe to repeat at each start of a program: the same arguments change nothing, others replace the definition, and
        a paused schedule stays paused. The arguments from `labels` on are those of `submit`.
        """
        timing = timing_of(
            cron=cron, zone=zone, every_s=every_s, catch_up=catch_up, catch_up_limit=catch_up_limit, overlap=overlap
        )
        task = task_of(
            self._access.credentials.queue_id,
            handler,
            payload,
            limits=self.limits,
            labels=labels,
            version=version,
            payload_version=payload_version,
            max_attempts=max_attempts,
            idempotent=idempotent,
            priority=priority,
            concurrency_key=concurrency_key,
            timeout_s=timeout_s,
            attempt_timeout_s=attempt_timeout_s,
            retry_delay_s=retry_delay_s,
            retry_max_delay_s=retry_max_delay_s,
            delay_s=delay_s,
        )
        self._tasks.warn_of_single_attempt(task)
        definition = DeclareSchedule(task=task, **timing)
        declared = await patiently(lambda: self.declare_schedule(name, definition), seconds(patience_s, "patience_s"))
        if warning := zone_warning(declared.zone):
            _log.warning("schedule %s: %s", name, warning)
        return declared

    async def declare_schedule(
        self, name: str, definition: DeclareSchedule, *, only: Literal["create", "update"] | None = None
    ) -> Schedule:
        """Create a schedule or replace its definition, or `only` one of these. Safe to repeat."""
        query = query_of(only=only)
        return await _explained(self._http.call("PUT", _path(name), Schedule, body=definition, query=query))

    async def get_schedule(self, name: str) -> Schedule:
        """Return a schedule with its next five times. Safe to repeat."""
        return await _explained(self._http.call("GET", _path(name), Schedule))

    async def list_schedules(self, *, after: str | None = None, limit: int | None = None) -> SchedulePage:
        """Return one page of the application's schedules, by name. Safe to repeat."""
        query = query_of(after=after, limit=limit)
        return await _explained(self._http.call("GET", "/v1/schedules", SchedulePage, query=query))

    async def pause_schedule(self, name: str) -> ScheduleSummary:
        """Make no more tasks. Those that exist go on. Safe to repeat."""
        return await _explained(self._http.call("POST", f"{_path(name)}/pause", ScheduleSummary))

    async def resume_schedule(self, name: str) -> ScheduleSummary:
        """Make tasks again, but none for the time of the pause. Safe to repeat."""
        return await _explained(self._http.call("POST", f"{_path(name)}/resume", ScheduleSummary))

    async def run_schedule(self, operation_key: str, name: str, /) -> TaskAccepted:
        """Submit an extra task with this key, even if the schedule is paused. Safe to repeat with the same key."""
        path = f"{_path(name)}/run"
        with tracing.submission(self._access.credentials.queue_id):
            return await _explained(
                self._http.call("POST", path, TaskAccepted, operation_key=operation_key, trace=tracing.current())
            )

    async def delete_schedule(self, name: str) -> ScheduleDeleted:
        """Delete a schedule, but not its tasks. Safe to repeat; `deleted` is then false."""
        return await _explained(self._http.call("DELETE", _path(name), ScheduleDeleted))


def _path(name: str) -> str:
    try:
        return f"/v1/schedules/{msgspec.convert(name, Name)}"
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"name: {in_words(str(error))}") from None


async def _explained(call: Awaitable[T]) -> T:
    try:
        return await call
    except HTTPError as error:
        if error.code in (ErrorCode.INVALID_ARGUMENT, ErrorCode.PERMISSION_DENIED):
            # A program that fails at its start shows only a traceback, which should name the field or permission.
            error.add_note(repr(error.message))
        raise
