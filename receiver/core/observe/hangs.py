"""Decides whether a running receiver needs a restart, because one of its services hangs.

`orbit.runtime.progress` says what counts as a hang. This module only reports it. Ending the process is left to whoever
supervises it, so a program that embeds a `Receiver` goes on.
"""

from __future__ import annotations

import asyncio
import math
import traceback
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.runtime.frames import current_frames
from orbit.runtime.logs import get_logger
from orbit.runtime.process.loop import cancelled_at_exit
from orbit.runtime.progress import MAX_TICKS, TICK_S, WATCHED_TASKS
from receiver.core.handler.running.unreturned import UNRETURNED_CALLS, UnreturnedCalls
from receiver.core.inbox.store import STORE_TIMEOUT_S

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Iterator
    from types import FrameType
    from typing import Never

_WAITING_FOR_CALLS: Final = frozenset({"inbox", "handler"})

_log: Final = get_logger("receiver.observe.hangs")  # users' filters know this name


class _Wait(NamedTuple):
    service: str
    awaited: object
    """The service has not moved for as long as this is the same object."""
    read_stack: Callable[[], Iterable[FrameType]]
    ticks: int = 0


class HangWatch:
    """The one source for `/livez`, systemd's watchdog and `Receiver.running`."""

    def __init__(self, draining: asyncio.Event, call_timeout_s: float = STORE_TIMEOUT_S) -> None:
        self.is_outage: Callable[[], bool] = lambda: False
        """Whether the database is unavailable. A handler may then wait for it on a connection of its own."""
        self.worker_stall: Callable[[], str | None] = lambda: None
        """Returns why no task can run. Only the worker knows its tasks' time limits, so it judges that itself."""
        self._draining = draining
        self._ticks_for_call = math.ceil((call_timeout_s - STORE_TIMEOUT_S) / TICK_S)
        self._tasks: dict[asyncio.Task[Any], str] = {}
        self._calls = UnreturnedCalls()
        self._waits: dict[object, _Wait] = {}
        self._logged: set[str] = set()

    @property
    def problem(self) -> str | None:
        """Which services hang, or None."""
        hung = self._hung()
        return _describe(hung) if hung else None

    def restart_reason(self) -> str | None:
        """Return why the process needs a restart, or None."""
        return self.worker_stall() or self.problem

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[HangWatch]:
        """Watch the services that are started in this context."""
        outer_tasks, outer_calls = WATCHED_TASKS.set(self._tasks), UNRETURNED_CALLS.set(self._calls)
        try:
            async with cancelled_at_exit(asyncio.create_task(self._run(), name="receiver-hangs")):
                yield self
        finally:
            UNRETURNED_CALLS.reset(outer_calls)
            WATCHED_TASKS.reset(outer_tasks)

    async def _run(self) -> Never:
        while True:
            await asyncio.sleep(TICK_S)
            earlier, self._waits = self._waits, dict(self._read_waits())
            for waiter, wait in self._waits.items():
                if waiter in earlier and earlier[waiter].awaited is wait.awaited:
                    self._waits[waiter] = wait._replace(ticks=earlier[waiter].ticks + 1)
            self._log_changes()

    def _read_waits(self) -> Iterator[tuple[object, _Wait]]:
        for task, service in self._tasks.copy().items():  # the worker's thread changes it too
            # No public name has the future for which a task waits, and `cr_await` ends at an async generator.
            if (future := task._fut_waiter) is not None:  # type: ignore[attr-defined]  # noqa: SLF001
                yield task, _Wait(service, future, partial(_stack_of_task, task))
        if (streak := self._calls.streak) is not None and not self.is_outage():
            yield self._calls, _Wait("handler", streak, partial(_stack_of_newest_call, self._calls))

    def _hung(self) -> dict[str, list[_Wait]]:
        if self._draining.is_set():  # a drain has its own limit, and a restart would cut its tasks short
            return {}
        by_service: dict[str, list[_Wait]] = {}
        for wait in self._waits.values():
            if wait.ticks >= MAX_TICKS + self._ticks_for_call * (wait.service in _WAITING_FOR_CALLS):
                by_service.setdefault(wait.service, []).append(wait)
        return by_service

    def _log_changes(self) -> None:
        fields_by_service = {
            service: {"reason": _describe([service]), "waits_at": _format_waits(waits)}
            for service, waits in self._hung().items()
        }
        if stall := self.worker_stall():
            fields_by_service["worker"] = {"reason": stall}
        for service, fields in fields_by_service.items():
            if service not in self._logged:
                _log.error("restart needed", service=service, **fields)
        if self._logged and not fields_by_service and not self._draining.is_set():
            _log.info("restart no longer needed")
        self._logged = set(fields_by_service)


def _describe(services: Iterable[str]) -> str:
    return f"no progress for {MAX_TICKS * TICK_S:.0f} s: {', '.join(sorted(services))}"


def _stack_of_task(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """`Task.get_stack` only has the outermost frame of a task that waits."""
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await


def _stack_of_newest_call(calls: UnreturnedCalls) -> list[FrameType]:
    ident = next(reversed(calls.threads.copy().values()), 0)
    if (innermost := current_frames().get(ident)) is None:
        return []
    return [frame for frame, _ in traceback.walk_stack(innermost)][::-1]


def _format_waits(waits: Iterable[_Wait]) -> str:
    """All of a service's places, because one of its tasks may only be waiting for another."""
    return "; ".join(sorted({_format_stack(wait.read_stack()) for wait in waits}))


def _format_stack(frames: Iterable[FrameType]) -> str:
    """Only positions, because values and source lines can have secrets."""
    return " > ".join(f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}:{frame.f_lineno}" for frame in frames)
