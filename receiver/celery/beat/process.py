"""The child that runs the scheduler for one turn, and the worker's handle of it.

It has a fork server of its own, as the children for tasks have. That kills it when it is late, also while the worker is
frozen, and when the worker has died. Killing is its usual end too, because it has nothing to save.
"""

from __future__ import annotations

import asyncio
import os
import signal
import traceback
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

from celery.beat import Service

from orbit.runtime import lease_clock
from orbit.runtime.exceptions import class_name, line_among, portable, portable_line
from orbit.sdk.runner.processes.messages import Reader, frame
from orbit.sdk.runner.processes.server import INTERRUPT, ForkServer
from orbit.sdk.usercode.forks import flush_streams

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from types import FrameType

    from orbit.sdk.runner.processes.messages import Exit, Times
    from orbit.sdk.runner.processes.server import Links
    from receiver.celery.beat.committing import CommittingScheduler

START_S: Final = 60
"""The time for loading the entries, `beat_init` and the first step."""
STEP_S: Final = 20
"""The time for each further step, which sends at most one run."""

_SLOT: Final = 0
_LAST_WORDS_S: Final = 1
_KILL_AGAIN_S: Final = 0.1
_LATE: Final = "the scheduler has not answered in time"


class _Works(NamedTuple):
    """The child's message that it has sent all due runs for the first time."""


class TurnEnded(NamedTuple):
    """The end of a child. Without a `failure`, it has lost the lease, or its entries were out of date."""

    failure: str | None


def start_fork_server(celery: Any, scheduler: type[CommittingScheduler]) -> ForkServer:
    """Fork the server for the children. Raises InvalidConfiguration and OSError."""
    return ForkServer(1, partial(_serve, celery, scheduler))


class SchedulerProcess:
    """The worker's handle of one child. Its methods raise EOFError and OSError if the fork server has died."""

    def __init__(self, server: ForkServer, links: Links) -> None:
        self._server = server
        self._of_server, self._of_child = Reader(server.link), Reader(links.jobs)
        self.works = False
        """Whether the scheduler has sent all due runs at least once."""
        self._last_words: TurnEnded | None = None
        self._exit: Exit | None = None

    @classmethod
    @contextmanager
    def started(cls, server: ForkServer, scope: Mapping[str, str], token: str) -> Iterator[SchedulerProcess]:
        """Start the child for a turn. Call `kill` before this context ends."""
        _allow(server.times, START_S)
        links, far_ends = server.start_child(_SLOT)
        try:
            with far_ends:
                links.jobs.sendall(frame((dict(scope), token)))
                yield cls(server, links)
        finally:
            links.close()

    async def ended_within(self, seconds: float) -> TurnEnded | None:
        """Wait for the child's end, and return it if it has come. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._wait_for_exit()
        self._read_messages()
        if self._exit is None:
            return None
        return self._last_words or TurnEnded(_failure_of(self._exit))

    async def kill(self) -> None:
        """Kill the child, and wait until it is gone. Safe to cancel."""
        while self._exit is None:
            self._server.times.set(_SLOT, kill_at=0)  # again and again, because the child writes these times too
            self._server.look()
            await self.ended_within(_KILL_AGAIN_S)

    async def _wait_for_exit(self) -> None:
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._server.link, readable.set)
        try:
            while self._exit is None:
                await readable.wait()
                readable.clear()
                with suppress(BlockingIOError):
                    self._exit = self._of_server.next()
        finally:
            loop.remove_reader(self._server.link)

    def _read_messages(self) -> None:
        with suppress(BlockingIOError, EOFError):
            while True:
                if isinstance(message := self._of_child.next(), TurnEnded):
                    self._last_words = message
                else:
                    self.works = True


def _failure_of(end: Exit) -> str:
    if end.code is None:
        return "the system has refused a process for the scheduler"
    if end.killed:
        return _LATE
    return f"the scheduler's process has ended with {f'signal {-end.code}' if end.code < 0 else end.code}"


def _allow(times: Times, seconds: float) -> None:
    late_at = lease_clock.now() + seconds
    times.set(_SLOT, interrupt_at=late_at, kill_at=late_at + _LAST_WORDS_S)


class _Turn:
    """The child's side of a turn."""

    def __init__(self, links: Links, times: Times) -> None:
        self._link, self._times = links.jobs, times
        self._has_rested = False
        self.scope: Mapping[str, str]
        self.token: str
        self.scope, self.token = Reader(links.jobs).next()

    def on_tick(self, pause_s: float) -> None:
        _allow(self._times, pause_s + STEP_S)
        if pause_s and not self._has_rested:
            self._has_rested = True
            self._link.sendall(frame(_Works()))

    def end(self, failure: str | None = None) -> NoReturn:
        """MySQL rolls an open transaction back when its connection closes."""
        with suppress(OSError):
            self._link.sendall(frame(TurnEnded(failure)))
        flush_streams()
        os._exit(0)

    def end_late(self, _number: int, current: FrameType | None) -> NoReturn:
        lines = [f"{one.f_code.co_filename}:{number}" for one, number in traceback.walk_stack(current)]
        self.end(f"{_LATE}, at {portable(line_among(lines[::-1]))}")


def _serve(celery: Any, scheduler: type[CommittingScheduler], links: Links, times: Times, _slot: int) -> None:
    scheduler.turn = turn = _Turn(links, times)
    signal.signal(INTERRUPT, turn.end_late)
    celery.set_default()
    celery.set_current()
    try:
        service = Service(celery, scheduler_cls=scheduler)
        service.remote_control = False  # the worker answers, as with Celery's own -B
        service.start(embedded_process=True)
    except Exception as error:  # noqa: BLE001 - the application's scheduler can do anything
        turn.end(f"the scheduler has raised {class_name(error)} at {portable_line(error)}")
    turn.end("the scheduler has stopped by itself")
