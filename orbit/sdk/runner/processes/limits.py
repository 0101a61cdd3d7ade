"""Time limits that a handler in a child sets for itself, because only it can read them from its payload.

The fork server keeps the times. A timer in the child would collide with the handler's own `signal.alarm`, and a thread
could not run while C code holds the GIL.
"""

from __future__ import annotations

import math
import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import FrameType
from typing import Final

from orbit.runtime import lease_clock
from orbit.sdk.runner.current import Interruption, RunningAttempt, running_asyncio_task
from orbit.sdk.runner.handlers import WorkerInterrupted
from orbit.sdk.runner.processes.messages import Times
from orbit.sdk.runner.processes.server import ALARM

_DATABASE_PACKAGES: Final = ("pymysql.", "MySQLdb.", "mysql.", "aiomysql.", "sqlalchemy.", "django.db.")
_LOCKING_CODE: Final = (threading.Condition.__enter__.__code__, threading.Condition.__exit__.__code__)
"""An exception in these functions leaves the lock held for good, such as that of a `queue.Queue` in kombu's pools."""
_LOCKING_DELAY_S: Final = 0.05
"""A soft limit that would strike there comes this much later. Only once, because the handler may be stuck there."""


class TimeLimitReached(WorkerInterrupted):
    """A handler was interrupted by its own hard limit. Unlike after the attempt's deadline, its outcome counts."""


class OwnLimits:
    """A child's side of its times.

    The child is `spent` once a hard limit has passed, because the server has then acted. It is also spent if a limit
    has struck in the midst of database work, because its next task could read the answer to this one's statement.
    """

    current: OwnLimits | None = None

    def __init__(self, times: Times, slot: int) -> None:
        self._times, self._slot = times, slot
        self.spent = False
        self.attempt: RunningAttempt | None = None
        """The one that is running."""
        self._alarm: Callable[..., None] | None = None
        OwnLimits.current = self

    def interrupt_is_due(self) -> bool:
        """Whether the signal for an interrupt is meant for the running handler, and not for an earlier one."""
        return self._times.interrupt_at(self._slot) <= lease_clock.now()

    def record(self, error: BaseException, frame: FrameType | None) -> BaseException:
        """Record on the attempt that a signal's handler is about to raise this error in this frame. Return it."""
        if self.attempt is not None:
            callers = traceback.walk_stack(frame) if frame else ()
            modules = (str(caller.f_globals.get("__name__")) for caller, _ in callers)
            is_in_database = any(module.startswith(_DATABASE_PACKAGES) for module in modules)
            if not self.attempt.ends_its_process:
                self.attempt.interruption = Interruption(error, is_in_database, running_asyncio_task())
            self.spent = self.spent or is_in_database or self.attempt.transactions.has_open
        return error

    @contextmanager
    def within(self, soft_s: float, hard_s: float, soft_error: type[Exception]) -> Iterator[None]:
        """See `time_limits`."""
        times, slot = self._times, self._slot
        was_delayed = False

        def alarm(_signal: int, frame: FrameType | None) -> None:
            nonlocal was_delayed
            if times.soft[slot] > lease_clock.now():
                return
            if frame is not None and frame.f_code in _LOCKING_CODE and not was_delayed:
                was_delayed = True
                times.soft[slot] = lease_clock.now() + _LOCKING_DELAY_S
                self._wake_server_if_near()
                return
            times.soft[slot] = math.inf
            raise self.record(soft_error(), frame)

        # The worker can also end the soft time of a handler that has set none.
        if soft_s < math.inf or signal.getsignal(ALARM) is signal.SIG_DFL:
            signal.signal(ALARM, alarm)
            self._alarm = alarm
        try:
            self._begin(soft_s, hard_s)
            yield
        except WorkerInterrupted as error:
            if times.hard[slot] <= lease_clock.now() < times.interrupt[slot]:
                raise TimeLimitReached().with_traceback(error.__traceback__) from None
            raise
        finally:
            self._clear()

    @contextmanager
    def paused(self, most_s: float, after_s: float) -> Iterator[None]:
        """See `time_limits_paused`."""
        if signal.getsignal(ALARM) is self._alarm and self._alarm is not None:
            self._alarm(ALARM, None)  # if the signal is already on its way, it would hit the block halfway
        began = lease_clock.now()
        # A limit that is over stays so, or a handler that pauses all the time would never get its signal.
        if self.interrupt_is_due() or self._times.soft[self._slot] <= began:
            yield
            return
        self._postpone(most_s)
        try:
            yield
        finally:
            paused_s = min(most_s, max(0.0, lease_clock.now() - began - after_s))
            self._postpone(paused_s - most_s)

    def _begin(self, soft_s: float, hard_s: float) -> None:
        now = lease_clock.now()
        self._times.set_own(self._slot, now + soft_s, now + hard_s)
        self._wake_server_if_near()

    def _postpone(self, seconds: float) -> None:
        # The soft limit leaves first and returns last, so that its exception cannot leave the hard one postponed.
        soft, hard = self._times.soft, self._times.hard
        for limits in (soft, hard) if seconds > 0 else (hard, soft):
            if limits[self._slot] < math.inf:  # otherwise, writing could undo the worker's end of the soft time
                # Not into the past, which would shorten the time for cleaning up after a hard limit.
                limits[self._slot] = max(limits[self._slot] + seconds, lease_clock.now())
        self._wake_server_if_near()

    def _wake_server_if_near(self) -> None:
        soonest = min(self._times.soft[self._slot], self._times.hard[self._slot])
        if soonest < lease_clock.now() + lease_clock.LOOK_S:
            os.kill(os.getppid(), signal.SIGCHLD)

    def _clear(self) -> None:
        hard_at = self._times.hard[self._slot]
        self._times.set_own(self._slot)
        self.spent = self.spent or hard_at <= lease_clock.now()


def time_limits(
    soft_s: float | None, hard_s: float | None, soft_error: type[Exception]
) -> AbstractContextManager[None]:
    """Raise `soft_error` in the block after `soft_s`, and TimeLimitReached after `hard_s`. Only works in a child.

    A child that has not left the block `CLEANUP_S` after its hard limit is killed.
    """
    if OwnLimits.current is None:
        return nullcontext()
    return OwnLimits.current.within(soft_s or math.inf, hard_s or math.inf, soft_error)


def time_limits_paused(most_s: float, *, after_s: float = 0.0) -> AbstractContextManager[None]:
    """Stop the handler's `time_limits` for at most `most_s`, once a block in its own thread has lasted `after_s`.

    A limit that ends within `after_s` takes effect when the block is over.
    """
    if OwnLimits.current is None or threading.current_thread() is not threading.main_thread():
        return nullcontext()
    return OwnLimits.current.paused(most_s, after_s)
