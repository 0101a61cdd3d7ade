"""Let a running Celery task, and Celery's beat, retry their writes until MySQL is available again.

A broker would have taken their messages during an outage of the database. Without the wait, a task that finishes then
could not send its retry or the next step of its chain, and an operator would have to review it. Other senders, such as
views, get the error at once.
"""

from __future__ import annotations

import inspect
import sys
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from threading import Event
from typing import TYPE_CHECKING, Final, TypeVar

from kombu.exceptions import OperationalError

from receiver.outbox.outages import OutageWaiter, is_outage, retry_during_outage, waiting_out_outages

if TYPE_CHECKING:
    from orbit.sdk.runner.handlers import TaskContext

T = TypeVar("T")

_MAX_PAUSE_PER_ATTEMPT_S: Final = 300
"""The longest time for which one try of a write pauses the task's time limits. There must be a maximum, because the
write may use the application's own connection, which may have no timeout, and so hang for ever."""
_PAUSE_LIMITS_AFTER_S: Final = 0.5
"""The first try of a write only pauses the time limits once it has taken this long. If every write paused them at once,
a task that writes in a loop would never reach its limit."""


def wait_during_task(context: TaskContext) -> AbstractContextManager[None]:
    """Return a context in which writes wait for MySQL until the task is told to stop.

    The task's time limits are paused meanwhile. If one expired, it would fail a task whose work is done.
    """
    from orbit.sdk.runner.processes.limits import time_limits_paused  # a sender needs none of the runner

    def around_try(has_failed: bool) -> AbstractContextManager[None]:
        return time_limits_paused(_MAX_PAUSE_PER_ATTEMPT_S, after_s=0 if has_failed else _PAUSE_LIMITS_AFTER_S)

    return waiting_out_outages(OutageWaiter(context.cancelled.wait, around_try))


def call_with_retries(function: Callable[..., T], *arguments: object) -> T:
    """Call a function that writes or reads a task. In a running task or in beat, call it again during an outage.

    The task keeps its idempotency key, so a second write cannot duplicate it.
    """
    # Beat never sends a failed message again, so it sleeps on an event that nobody sets, and never gives up. A signal
    # still stops it.
    with waiting_out_outages(OutageWaiter(Event().wait)) if is_in_beat() else nullcontext():
        return retry_during_outage(partial(function, *arguments), _is_retryable)


def is_in_beat() -> bool:
    """Whether the caller is Celery's beat.

    The signal `beat_init` cannot tell, because under `celery --quiet` it is sent before the transport is loaded.
    """
    if (beat := sys.modules.get("celery.beat")) is None:
        return False
    callers = (frame.f_code for frame, _ in traceback.walk_stack(inspect.currentframe()))
    return beat.Service.start.__code__ in callers


def _is_retryable(error: Exception) -> bool:
    """Whether an error means an outage, and no transaction is lost with it.

    Our code that writes a task raises kombu's OperationalError only if the caller has no open transaction, with the
    error of the driver or of Django as its cause. Inside a transaction, it raises the database's own error instead.
    """
    return isinstance(error, OperationalError) and error.__cause__ is not None and is_outage(error.__cause__)
