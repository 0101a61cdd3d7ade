"""The attempt to which the running code belongs, for a library that the handler calls. Not for applications."""

from __future__ import annotations

import asyncio
import threading
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.sdk.runner.transactions import Transactions

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit.protocol.json.strict import Value
    from orbit.sdk.runner.handlers import RegisteredHandler, TaskContext


class Stopped(BaseException):
    """Ends a handler that was told to stop, with an unknown effect. `except Exception` lets it pass."""


class GaveWay(Stopped):
    """Ends a handler whose worker drains, with nothing half done, so that its next attempt goes on elsewhere."""


class CancelledOnRequest(Stopped):
    """Ends a handler whose task somebody has cancelled, with nothing half done."""


class Interruption(NamedTuple):
    """The exception that a signal has raised in a child's main thread: a soft limit, or WorkerInterrupted.

    A library can replace it with an error of its own while it cleans up, so it is also kept here.
    """

    error: BaseException
    is_in_database: bool
    """Whether it has struck inside a driver or an ORM, whose connection may then have an unread answer."""
    asyncio_task: asyncio.Task[Any] | None = None
    """The one in which it has struck."""


@dataclass(slots=True, eq=False)
class RunningAttempt:
    """An attempt whose handler is about to be called, or is running."""

    handler: RegisteredHandler
    payload: Value = field(repr=False)
    context: TaskContext
    queue_id: str
    is_draining: Callable[[], bool] = bool
    """Whether the worker waits for its handlers to end. Safe in any thread."""
    is_overdue: Callable[[], bool] = bool
    """Whether the attempt's lease is over by the clock. After a freeze, the handler can run before it is told so."""
    is_idempotent: bool = False
    """A handler that runs many kinds of task sets this if the running one allows a repetition."""
    state: dict[object, Any] = field(default_factory=dict, repr=False)
    """What libraries keep for the time of the attempt."""
    transactions: Transactions = field(default_factory=Transactions, repr=False)
    stop: type[BaseException] | None = None
    """The exception with which the attempt ends, whatever its function returns or raises. See `record_stop`."""
    is_decided: bool = False
    """Whether the function has failed or was stopped. What its threads record afterwards changes nothing."""
    can_stop_anywhere: bool = False
    """A library sets this if it knows that an interruption leaves nothing half done."""
    receipts: str | None = None
    """A library sets this to what a success must say about its rows; see `orbit.protocol.receipts`."""
    interruption: Interruption | None = None
    """The latest one."""

    @property
    def ends_its_process(self) -> bool:
        """Whether WorkerInterrupted was raised. Its threads then end with the child, before the attempt's report."""
        return self.interruption is not None and not isinstance(self.interruption.error, Exception)

    def interruption_since(self, earlier: Interruption | None) -> Interruption | None:
        """Return what has interrupted the calling thread after `earlier`. A signal only reaches the main thread."""
        latest = self.interruption
        is_new = latest is not earlier and threading.current_thread() is threading.main_thread()
        return latest if is_new else None

    def record_stop(self, stop: type[BaseException]) -> BaseException:
        """Record that the handler was kept from a part of its work, and return the exception to raise.

        The first stop counts. But any other outweighs GaveWay, and an unknown effect outweighs all.
        """
        if self.stop in {None, GaveWay} or stop is Stopped:
            self.stop = stop
        return stop()


ATTEMPT: Final[ContextVar[RunningAttempt | None]] = ContextVar("orbit_attempt", default=None)

RUNNING: Final[set[RunningAttempt]] = set()
"""The attempts whose handlers run in this process. A thread that one of them starts does not inherit `ATTEMPT`."""


def running_asyncio_task() -> asyncio.Task[Any] | None:
    """Like `asyncio.current_task`, but also without a running loop."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


@contextmanager
def reraising_interruption() -> Iterator[None]:
    """End a block with the `Interruption` that was raised in it, even if the block has caught or replaced it.

    Code that reads the application's objects catches every exception, and would take a time limit for a bad value.
    SQLAlchemy's pool only logs it. So this surrounds each such call that we make for a task. It must not surround the
    task's own code, which may handle the limit.
    """
    attempt = ATTEMPT.get()
    if attempt is None:
        yield
        return
    earlier = attempt.interruption
    try:
        yield
    finally:
        interruption = attempt.interruption_since(earlier)
        # While the block awaits something, a limit can strike in another asyncio task, or in the idle loop.
        if interruption is not None and interruption.asyncio_task is running_asyncio_task():
            raise interruption.error
