"""The worker's side of its child processes: it gives them jobs, sets their times, and replaces them."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.runtime.task_logs import about_task
from orbit.sdk.errors import OrbitError
from orbit.sdk.runner.handlers import StopReason
from orbit.sdk.runner.outcome import NOT_CALLED, TOO_LATE, Code, Crashed, HandlerOutcome
from orbit.sdk.runner.processes.ends import name_of, outcome_of_exit
from orbit.sdk.runner.processes.family import kill_group
from orbit.sdk.runner.processes.messages import Done, Exit, Job, Reader, frame
from orbit.sdk.runner.processes.server import ForkServer
from orbit.sdk.runner.rules import FORCE, TERMINATE, GracePeriods
from orbit.sdk.runner.threads import AGAIN_S
from orbit.sdk.session.changes import Changes

START_S: Final = 30.0
"""A child that is not ready after this time is killed. Only a library's hook for forks can keep it so long."""

RETIRE_S: Final = 5.0
"""How long a child may take to send its last logs and spans."""

_STARTING_MAX: Final = 32
"""So many children start at a time. The socket to the fork server holds only a few hundred messages."""

_STACKS_BYTES: Final = 1024 * 1024

_log = logging.getLogger(__name__)


class ChildCall:
    """An `AnyCall` in a child process. While its slot's child is being replaced, it waits for the new one."""

    killable = True

    def __init__(self, job: Job, leased_until: float, ended: Callable[[], None]) -> None:
        self.job = job
        self.outcome: HandlerOutcome | None = None
        self.ended_at: float | None = None
        self.told: StopReason | None = None
        self._leased_until = leased_until
        self.answer: Done | None = None
        """That of a handler which was interrupted. It only counts when the child and its programs are gone."""
        self._after_stop = (math.inf, math.inf)
        self._ended = ended
        self._child: _Child | None = None

    def __str__(self) -> str:
        task = self.job.task
        return f"handler {task.handler}@{task.handler_version}: attempt {self.job.attempt_id}"

    @property
    def pid(self) -> int:
        """The process that runs the handler, or 0 if there is none now. Safe in any thread."""
        child = self._child
        return (child.pid or 0) if child else 0

    def begin(self, child: _Child) -> None:
        """Give the job to a child."""
        self._child, child.call, child.used = child, self, True
        self.set_times()
        child.send(frame(self.job))

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop, and have it interrupted and killed if it does not."""
        if self.outcome is not None:
            return
        if self._child is None:
            self.end(NOT_CALLED)
            return
        self.told = reason
        self._after_stop = _earlier(self._after_stop, lease_clock.now(), FORCE[reason])
        self.set_times()
        self._child.tell(reason)

    def terminate(self, number: signal.Signals) -> None:
        """Send a signal to a running handler. As in Celery, SIGTERM ends it, and SIGUSR1 is its soft time limit."""
        if self._child is None or not self.pid:
            self.stop(StopReason.CANCEL_REQUESTED)
            return
        self.told = self.told or StopReason.CANCEL_REQUESTED  # so the child gets no other job, which it could hit
        if number is signal.SIGUSR1:
            self._child.reach_soft_limit()
            return
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)
        if number is signal.SIGTERM:  # a child ignores it, because a supervisor sends it to all for a drain
            self._after_stop = _earlier(self._after_stop, lease_clock.now(), TERMINATE)
            self.set_times()

    def leased_until(self, deadline: float) -> None:
        """Move the times at which the fork server acts if the worker does not."""
        self._leased_until = deadline
        self.set_times()

    def await_exit(self, answer: Done) -> None:
        """Keep the answer until the child is gone, which is killed if it takes too long."""
        self.answer = answer
        self._after_stop = _earlier(self._after_stop, lease_clock.now(), GracePeriods(math.inf, RETIRE_S))
        self.set_times()

    def end(self, outcome: HandlerOutcome, at: float | None = None) -> None:
        """Store the outcome."""
        self.outcome, self.ended_at, self._child = outcome, at or lease_clock.now(), None
        self._ended()

    def exited(self, end: Exit, stacks: bytes) -> None:
        """End the call, because its child is gone."""
        why = self.told or "its time or its lease ended"
        if self.answer is None:
            broke = outcome_of_exit(end, stacks)
            if end.killed and self._child is not None and self._child.past_own_limit:
                broke = replace(broke, code=Code.EXECUTION_DEADLINE)
            how = f"was killed ({why})" if end.killed else f"crashed with {broke.exception}"
            _log.error("%s %s at %s", self, how, broke.line or "an unknown line")
            self.end(broke)
            return
        if (
            isinstance(outcome := self.answer.outcome, Crashed)
            and outcome.code is Code.HANDLER_CANCELLED
            and outcome.line
        ):
            _log.warning("%s was interrupted (%s) at %s", self, why, outcome.line)
        elif self.told in TOO_LATE:
            _log.warning("%s ended after it was told to stop (%s), so its outcome does not count", self, why)
        self.end(outcome, self.answer.ended_at)

    def set_times(self) -> None:
        """Tell the fork server when to act. It does so even if the worker is frozen by then."""
        if self._child is not None:
            self._child.set_times(*_earlier(self._after_stop, self._leased_until, FORCE[StopReason.LEASE_LOST]))


def _earlier(times: tuple[float, float], told_at: float, grace: GracePeriods) -> tuple[float, float]:
    return min(times[0], told_at + grace.interrupt_s), min(times[1], told_at + grace.kill_s)


class _Child:
    """The sockets of one child. Errors on them are ignored, because the fork server reports the child's end."""

    def __init__(self, server: ForkServer, slot: int) -> None:
        """Raises OSError."""
        self.slot = slot
        self.pid: int | None = None
        """None until it is ready."""
        self.call: ChildCall | None = None
        self.used = False
        self.retired = False
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._unsent = False
        self.set_times(kill_at=lease_clock.now() + START_S)
        self._links, self.far_ends = server.start_child(slot)
        self.jobs = self._links.jobs
        self.reader = Reader(self.jobs)

    def send(self, data: bytes | memoryview) -> None:
        sent = len(data)
        try:
            sent = self.jobs.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            pass
        if sent < len(data):
            self._loop.add_writer(self.jobs, self.send, memoryview(data)[sent:])
        elif self._unsent:
            self._loop.remove_writer(self.jobs)
        self._unsent = sent < len(data)

    def tell(self, reason: StopReason) -> None:
        with suppress(OSError):
            self._links.stops.send(frame(reason))

    def set_times(self, interrupt_at: float = math.inf, kill_at: float = math.inf) -> None:
        self._server.times.set(self.slot, interrupt_at, kill_at)
        if min(interrupt_at, kill_at) < lease_clock.now() + lease_clock.LOOK_S:
            self._server.look()

    def reach_soft_limit(self) -> None:
        self._server.times.soft[self.slot] = lease_clock.now()
        self._server.look()

    @property
    def past_own_limit(self) -> bool:
        """Whether the hard limit that its handler has set for itself is over."""
        return self._server.times.hard[self.slot] <= lease_clock.now()

    def clear_times(self) -> bool:
        """Return whether this was in time, so that the fork server has done nothing and will do nothing."""
        times = self._server.times
        first = min(times.interrupt[self.slot], times.kill[self.slot])
        times.set(self.slot)
        return lease_clock.now() < first

    def retire(self) -> None:
        self.retired = True
        if self.call is None:
            self.set_times(kill_at=lease_clock.now() + RETIRE_S)
        self.send(frame(None))

    def close(self) -> bytes:
        """Return what the child's `faulthandler` wrote."""
        self._loop.remove_reader(self.jobs)
        self._loop.remove_writer(self.jobs)
        with self.far_ends, closing(self._links), suppress(BlockingIOError):
            return os.read(self._links.stacks, _STACKS_BYTES)
        return b""


class Children:
    """One child for each slot. Only for the event loop's thread. `fail` is called if the fork server has ended."""

    def __init__(
        self, server: ForkServer, limits: Limits, changes: Changes, fail: Callable[[BaseException], None]
    ) -> None:
        self._server, self._limits, self._changes, self._fail = server, limits, changes, fail
        self._loop = asyncio.get_running_loop()
        self._children: dict[int, _Child] = {}
        self._idle: list[_Child] = []
        self._waiting: deque[ChildCall] = deque()  # at most one for each of the worker's slots
        self._usable: set[int] = set()
        """The slots whose newest child became ready."""
        self._refused: set[int] = set()
        """The slots whose newest child did not."""
        self._again: dict[int, asyncio.TimerHandle] = {}
        self._unstarted: deque[int] = deque()
        self._closing = False
        self._loop.add_reader(server.link, self._read_exits, Reader(server.link))
        for slot in range(server.slots):
            self._start(slot)

    @property
    def room(self) -> int:
        """For how many handlers there is a child, or will be one in a moment."""
        return len(self._usable)

    @property
    def all_refused(self) -> bool:
        """Whether no slot can get a child. Safe in any thread."""
        return len(self._refused) == self._server.slots

    def call(self, job: Job, leased_until: float, ended: Callable[[], None]) -> ChildCall:
        """Run a job. When its handler has ended, `ended` is called."""
        call = ChildCall(job, leased_until, ended)
        self._waiting.append(call)
        self._dispatch()
        return call

    async def retire(self, within_s: float) -> None:
        """Let the children end by themselves, so that they send their last logs and spans. Safe to cancel."""
        self._closing = True
        for child in self._children.values():
            if child.call is None and not child.retired:
                child.retire()
        self._idle.clear()
        await self._changes.until(lambda: not self._children, lease_clock.now() + within_s)

    def close(self) -> None:
        """Kill the children that are left, and end the fork server."""
        self._closing = True
        for again in self._again.values():
            again.cancel()
        self._loop.remove_reader(self._server.link)
        self._server.close()
        for child in tuple(self._children.values()):
            self._ended(Exit(child.slot, -signal.SIGKILL, killed=True))

    def _start(self, slot: int) -> None:
        self._unstarted.append(slot)
        self._start_more()

    def _start_more(self) -> None:
        while self._unstarted and not self._closing and self._starting() < _STARTING_MAX:
            slot = self._unstarted.popleft()
            try:
                child = self._children[slot] = _Child(self._server, slot)
            except OSError as error:
                self._refuse(slot, error.strerror or "no socket")
            else:
                self._loop.add_reader(child.jobs, self._read, child)
                child.send(frame(self._limits))

    def _starting(self) -> int:
        return sum(child.pid is None for child in self._children.values())

    def _refuse(self, slot: int, why: str) -> None:
        if not self._refused:
            _log.error(
                "worker: a child process cannot start (%s), so its place takes no task; trying again. Check the limits"
                " for processes, files and memory",
                why,
            )
        self._refused.add(slot)
        self._start_later(slot)

    def _start_later(self, slot: int) -> None:
        self._usable.discard(slot)
        self._again[slot] = self._loop.call_later(AGAIN_S, self._start, slot)

    def _dispatch(self) -> None:
        while self._waiting and (self._idle or self._closing or not self._usable):
            call = self._waiting.popleft()
            if call.outcome is not None:  # stopped while it waited
                continue
            if self._idle:
                call.begin(self._idle.pop())  # the one that worked last has its memory in the CPU's caches
            else:
                call.end(NOT_CALLED)

    def _read(self, child: _Child) -> None:
        try:
            message = child.reader.next()
        except BlockingIOError:
            return
        except EOFError:
            self._loop.remove_reader(child.jobs)
            if child in self._idle:
                self._idle.remove(child)
            return
        fit = child.clear_times()
        if (call := child.call) is None:
            self._ready(child, message)
        elif fit and call.told is None and not message.awaits_exit:
            child.call, fit = None, not message.needs_recycling
            call.end(message.outcome, message.ended_at)
        else:
            call.await_exit(message)
            fit = False
        if fit and not self._closing:
            self._idle.append(child)
            self._dispatch()
        else:
            child.retire()

    def _ready(self, child: _Child, pid: int) -> None:
        child.pid = pid
        child.far_ends.close()
        self._usable.add(child.slot)
        self._refused.discard(child.slot)
        self._start_more()
        self._changes.notify()

    def _read_exits(self, reader: Reader) -> None:
        try:
            while True:
                self._ended(reader.next())
        except BlockingIOError:
            pass
        except EOFError:
            self._loop.remove_reader(self._server.link)
            self._closing = True
            for child in tuple(self._children.values()):
                if child.pid is not None:
                    kill_group(child.pid)
                self._ended(Exit(child.slot, -signal.SIGKILL))
            self._usable.clear()
            self._fail(OrbitError("the process that starts the worker's children has ended"))

    def _ended(self, end: Exit) -> None:
        child = self._children.pop(end.slot)
        if (call := child.call) is not None and call.answer is None:
            with suppress(BlockingIOError, EOFError):  # it may have answered just before
                call.answer = child.reader.next()
        stacks = child.close()
        if child in self._idle:
            self._idle.remove(child)
        if call is not None:
            task = call.job.task
            with about_task(task.task_id, task.handler, task.labels):
                call.exited(end, stacks)
        elif child.pid and not child.retired and not end.killed:
            _log.warning("worker: a child process ended with %s while it had no task", name_of(end))
        if child.used or self._closing:
            self._start(end.slot)
        elif child.pid:
            self._start_later(end.slot)  # or a library that crashes in each fork would keep the machine busy
        else:
            self._refuse(end.slot, "the system refuses it" if end.code is None else name_of(end))
        self._start_more()
        self._dispatch()
        self._changes.notify()
