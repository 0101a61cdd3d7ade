"""A worker's child process. It runs one handler after the other in its main thread, where signals work."""

from __future__ import annotations

import faulthandler
import logging
import os
import signal
import sys
from contextlib import suppress
from importlib import import_module
from types import FrameType
from typing import Any

from orbit import tracing
from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import Capability
from orbit.runtime import lease_clock
from orbit.runtime.process.native import start_thread
from orbit.sdk.runner.current import RunningAttempt
from orbit.sdk.runner.handlers import Cancelled, WorkerInterrupted
from orbit.sdk.runner.invocation import Invocation, context_of
from orbit.sdk.runner.processes.family import kill_group
from orbit.sdk.runner.processes.limits import OwnLimits
from orbit.sdk.runner.processes.loops import child_loop
from orbit.sdk.runner.processes.messages import Done, Job, Reader, Times, frame
from orbit.sdk.runner.processes.server import INTERRUPT, Links
from orbit.sdk.runner.registry import Registry
from orbit.sdk.usercode.forks import flush_streams, separate_grandchildren

_log = logging.getLogger(__name__)


def serve(registry: Registry, links: Links, times: Times, slot: int) -> None:
    """Read the limits, answer with the process's id, and then run jobs until the worker sends no more."""
    jobs, reader = links.jobs, Reader(links.jobs)
    with suppress(EOFError, ConnectionError):
        child = _Child(registry, reader.next(), links, times, slot)
        with registry.around_child(slot):
            jobs.sendall(frame(os.getpid()))
            while (job := reader.next()) is not None:
                jobs.sendall(frame(child.run(job)))
    _send_last_reports()


class _Child:
    def __init__(self, registry: Registry, limits: Limits, links: Links, times: Times, slot: int) -> None:
        self._registry, self._limits, self._own = registry, limits, OwnLimits(times, slot)
        self._is_draining = times.is_draining
        self._is_overdue = lambda: lease_clock.now() >= times.kill[slot]
        self._cancelled = Cancelled()  # one is enough, because a child that was told to stop gets no further job
        self._interruptible = False
        self._tasks = 0
        with suppress(Exception):  # the application may have replaced it
            stdout: Any = sys.stdout
            stdout.reconfigure(line_buffering=True)  # a crash must not swallow what was printed before
        faulthandler.unregister(INTERRUPT)
        signal.signal(INTERRUPT, self._interrupt)
        # These write from the signal's handler, so also while C code holds the GIL.
        faulthandler.register(INTERRUPT, links.stacks, all_threads=False, chain=True)
        signal.siginterrupt(INTERRUPT, True)  # faulthandler would let the system call go on
        faulthandler.enable(links.stacks, all_threads=False)
        os.register_at_fork(after_in_child=lambda: faulthandler.enable(2))
        separate_grandchildren()
        # The thread inherits the mask, so that each signal goes to the main thread and ends its system call.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        start_thread(lambda: self._listen(Reader(links.stops)))
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def run(self, job: Job) -> Done:
        context = context_of(job.task, job.attempt_id, job.deadline, self._cancelled)
        handler = self._registry.handlers[Capability.of(job.task)]
        attempt = RunningAttempt(
            handler, job.task.payload, context, job.task.queue_id, self._is_draining, self._is_overdue
        )
        self._own.attempt = attempt
        span = tracing.attempt(job.task)
        run = Invocation(handler, job.task.payload, context, limits=self._limits, span=span, attempt=attempt)
        try:
            self._interruptible = True
            run.inside.run(run.call_sync)
            if run.rest is not None:
                self._await_rest(run)
            self._interruptible = False
        except BaseException as error:  # noqa: BLE001 - a signal's exception can come between any two lines
            self._interruptible = False
            if run.outcome is None:
                run.end(run.raised(error))
        self._own.attempt = None
        signal.alarm(0)  # it would hit the next task
        flush_streams()
        self._tasks += 1
        assert run.outcome is not None and run.ended_at is not None  # noqa: PT018
        return Done(run.outcome, run.ended_at, self._own.spent or self._is_worn(), self._own.spent)

    def _await_rest(self, run: Invocation) -> None:
        """A decorator has hidden an async function."""
        loop = child_loop()
        loop.run_until_complete(loop.create_task(run.await_rest(), context=run.inside))

    def _is_worn(self) -> bool:
        most_tasks, most_bytes = self._registry.max_tasks_per_child, self._registry.max_bytes_per_child
        if most_bytes is not None and (peak := _peak_bytes()) > most_bytes:
            _log.info("worker: replacing a child that has used %d MiB", peak // 2**20)
            return True
        return most_tasks is not None and self._tasks >= most_tasks

    def _interrupt(self, _signal: int, frame: FrameType | None) -> None:
        if self._interruptible and self._own.interrupt_is_due():
            self._interruptible = False
            raise self._own.record(WorkerInterrupted(), frame)

    def _listen(self, stops: Reader) -> None:
        with suppress(EOFError, OSError):
            while True:
                self._cancelled.set(stops.next())
        kill_group(os.getpid())  # the worker is gone, and its fork server may have been killed with it


def _peak_bytes() -> int:
    resource = import_module("resource")  # Windows has none
    return int(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss) * (1 if sys.platform == "darwin" else 1024)


def _send_last_reports() -> None:
    """Do what Sentry, OpenTelemetry and logging do at exit. The other `atexit` functions are the worker's."""
    if (sentry := sys.modules.get("sentry_sdk")) is not None:
        sentry.flush()
    tracing.flush()
    logging.shutdown()
    flush_streams()
