"""Retry a database call while MySQL is unavailable, so that a running task or a scheduler waits instead of failing.

Only calls that are safe to repeat may use `retry_during_outage`.

Outside `waiting_out_outages`, every error is raised, because somebody is waiting for the caller, as in a web request.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from logging import getLogger
from typing import Final, NamedTuple, TypeVar

T = TypeVar("T")


class NoPrimary(Exception):
    """A read has only reached a read-only server."""


class OutageWaiter(NamedTuple):
    sleep: Callable[[float], bool]
    """Sleeps for at most so many seconds, and returns whether to give up."""
    around_try: Callable[[bool], AbstractContextManager[object]] = nullcontext
    """Returns a context manager for each try, given whether an earlier one has failed. A Celery task uses it to pause
    its time limits. It also surrounds the first try, because a server that does not answer gives no error for a long
    time.
    """


_RETRY_PAUSE_S: Final = 0.5
_WAITER: Final[ContextVar[OutageWaiter | None]] = ContextVar("receiver_waiter", default=None)

# This is a standard logger, because Celery's beat runs with the application's logging, where ours is not set up.
_log: Final = getLogger("receiver.celery")


@contextmanager
def waiting_out_outages(waiter: OutageWaiter) -> Iterator[None]:
    token = _WAITER.set(waiter)
    try:
        yield
    finally:
        _WAITER.reset(token)


def waits_out_outages() -> bool:
    return _WAITER.get() is not None


def is_outage(error: BaseException) -> bool:
    """Whether an exception of a driver, or of Django, says that the server takes no writes now."""
    from orbit.mysql.errors import means_outage  # a sender only needs it after an error

    match error.args:
        # The first argument is MySQL's error number. It is 0 for a connection that the driver has already given up.
        case (int(errno), *_):
            return means_outage(errno or None)
    return isinstance(error, NoPrimary)


def retry_during_outage(call: Callable[[], T], can_repeat: Callable[[Exception], bool] = is_outage) -> T:
    if (waiter := _WAITER.get()) is None:
        return call()
    failure: Exception | None = None
    while True:
        with waiter.around_try(failure is not None):
            if failure is not None and waiter.sleep(_RETRY_PAUSE_S):
                raise failure
            try:
                return call()
            except Exception as error:
                if not can_repeat(error):
                    raise
                if failure is None:
                    _log.warning("waiting for MySQL, to send a task or to store a result")
                failure = error
