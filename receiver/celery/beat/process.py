"""The child process that runs Celery's scheduler under `receiver work --beat`, and the worker's handle of it.

The children come from a fork server of their own, like the children that run tasks. That server is also a watchdog: it
kills the child when a tick takes too long, even while the worker is frozen, and when the worker has died. Killing is
the usual way to stop the child too, because it has nothing to save.

The deadlines are in `Times`, which is memory that the worker and the child share with the fork server.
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

START_TIMEOUT_S: Final = 60
"""The time that the child has for loading the entries, for Celery's signal `beat_init`, and for its first tick."""
TICK_TIMEOUT_S: Final = 20

_SLOT: Final = 0
_KILL_GRACE_S: Final = 1
"""A child that is late is first interrupted, so that it can report where it is stuck, and killed this much later."""
_KILL_RETRY_S: Final = 0.1
_TIMED_OUT: Final = "the scheduler has not answered in time"


class _CaughtUp(NamedTuple):
    """The child's message that it has sent all due runs for the first time."""


class TurnEnded(NamedTuple):
    """How a child has ended.

    If `failure` is None, nothing is wrong with the scheduler. It has lost the lease, or the database has another count
    of an entry's runs than it has in memory, as after a restore.
    """

    failure: str | None


def start_fork_server(celery: Any, scheduler: type[CommittingScheduler]) -> ForkServer:
    """Fork the server for the children. Raises InvalidConfiguration and OSError."""
    return ForkServer(slots=1, serve=partial(_run_scheduler, celery, scheduler))


class SchedulerProcess:
    """The worker's handle of one child. Its methods raise EOFError and OSError if the fork server has died."""

    def __init__(self, server: ForkServer, links: Links) -> None:
        self._server = server
        self._server_reader, self._child_reader = Reader(server.link), Reader(links.jobs)
        self.has_caught_up = False
        self._reported_end: TurnEnded | None = None
        self._exit: Exit | None = None

    @classmethod
    @contextmanager
    def started(cls, server: ForkServer, scope: Mapping[str, str], token: str) -> Iterator[SchedulerProcess]:
        """Start the child for a turn. Call `kill` before this context ends."""
        _set_deadline(server.times, START_TIMEOUT_S)
        links, child_sockets = server.start_child(_SLOT)
        try:
            with child_sockets:
                links.jobs.sendall(frame((dict(scope), token)))
                yield cls(server, links)
        finally:
            links.close()

    async def wait_for_end(self, seconds: float) -> TurnEnded | None:
        """Wait up to `seconds` for the child to exit. Return how it has ended, or None if it runs. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._wait_for_exit()
        self._read_messages()
        if self._exit is None:
            return None
        return self._reported_end or TurnEnded(_describe_exit(self._exit))

    async def kill(self) -> None:
        """Kill the child, and wait until it is gone. Safe to cancel."""
        while self._exit is None:
            # The fork server kills a child whose deadline is in the past. A tick of the child can overwrite this
            # deadline before the server has seen it, so it is set again until the child is gone.
            self._server.times.set(_SLOT, kill_at=0)
            self._server.look()
            await self.wait_for_end(_KILL_RETRY_S)

    async def _wait_for_exit(self) -> None:
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._server.link, readable.set)
        try:
            while self._exit is None:
                await readable.wait()
                readable.clear()
                with suppress(BlockingIOError):
                    self._exit = self._server_reader.next()
        finally:
            loop.remove_reader(self._server.link)

    def _read_messages(self) -> None:
        with suppress(BlockingIOError, EOFError):
            while True:
                if isinstance(message := self._child_reader.next(), TurnEnded):
                    self._reported_end = message
                else:
                    self.has_caught_up = True


def _describe_exit(process_exit: Exit) -> str:
    if process_exit.code is None:
        return "the system has refused a process for the scheduler"
    if process_exit.killed:
        return _TIMED_OUT
    cause = f"signal {-process_exit.code}" if process_exit.code < 0 else process_exit.code
    return f"the scheduler's process has ended with {cause}"


def _set_deadline(times: Times, seconds: float) -> None:
    deadline = lease_clock.now() + seconds
    times.set(_SLOT, interrupt_at=deadline, kill_at=deadline + _KILL_GRACE_S)


class _Turn:
    def __init__(self, links: Links, times: Times) -> None:
        self._link, self._times = links.jobs, times
        self._has_reported_caught_up = False
        self.scope: Mapping[str, str]
        self.token: str
        self.scope, self.token = Reader(links.jobs).next()

    def on_tick(self, pause_s: float) -> None:
        _set_deadline(self._times, pause_s + TICK_TIMEOUT_S)
        # The scheduler only pauses if no further run is due.
        if pause_s and not self._has_reported_caught_up:
            self._has_reported_caught_up = True
            self._link.sendall(frame(_CaughtUp()))

    def end(self, failure: str | None = None) -> NoReturn:
        """Tell the worker why, and exit at once."""
        with suppress(OSError):
            self._link.sendall(frame(TurnEnded(failure)))
        flush_streams()
        os._exit(0)

    def on_timeout(self, _signal_number: int, current_frame: FrameType | None) -> NoReturn:
        lines = [
            f"{stack_frame.f_code.co_filename}:{line_number}"
            for stack_frame, line_number in traceback.walk_stack(current_frame)
        ]
        self.end(f"{_TIMED_OUT}, at {portable(line_among(lines[::-1]))}")


def _run_scheduler(celery: Any, scheduler: type[CommittingScheduler], links: Links, times: Times, _slot: int) -> None:
    scheduler.turn = turn = _Turn(links, times)
    signal.signal(INTERRUPT, turn.on_timeout)
    celery.set_default()
    celery.set_current()
    try:
        service = Service(celery, scheduler_cls=scheduler)
        service.remote_control = False  # the worker answers remote control, as with Celery's own -B
        service.start(embedded_process=True)
    except Exception as error:  # noqa: BLE001 - the application's scheduler can do anything
        turn.end(f"the scheduler has raised {class_name(error)} at {portable_line(error)}")
    turn.end("the scheduler has stopped by itself")
