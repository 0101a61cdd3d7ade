"""Let a running task and beat wait for MySQL, where a broker would have taken their messages.

Otherwise, a task that ends during an outage could not send its retry or the next step of its chain, and would need a
review. Any other sender, such as a view, gets the error at once.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from functools import partial
from logging import getLogger
from threading import Event
from typing import Any, Final, NamedTuple, TypeVar

from celery import signals
from kombu.exceptions import OperationalError

from orbit.mysql.errors import Kind, Stage, classify

T = TypeVar("T")


class Waiter(NamedTuple):
    """How a sender waits."""

    sleep: Callable[[float], bool]
    """Sleeps for at most so many seconds, and returns whether to give up."""
    meanwhile: Callable[[], AbstractContextManager[None]] = nullcontext
    """Is entered for the whole wait."""


_AGAIN_S: Final = 0.5
_WAITER: Final[ContextVar[Waiter | None]] = ContextVar("receiver_celery_waiter", default=None)

_log: Final = getLogger("receiver.celery")


@contextmanager
def waiting(waiter: Waiter) -> Iterator[None]:
    """Let the messages and the results of this block wait for the end of an outage."""
    token = _WAITER.set(waiter)
    try:
        yield
    finally:
        _WAITER.reset(token)


def _wait_in_beat(**_: object) -> None:
    """Wait without end, because beat never sends a failed message again. A signal still stops it."""
    _WAITER.set(Waiter(Event().wait))


# This is in time because beat loads the transport for its banner.
signals.beat_init.connect(_wait_in_beat)


def send(commit: Callable[..., None], *arguments: object) -> None:
    """Call a function that writes a task. The task keeps its key, so a repetition cannot double it."""
    _repeat(partial(commit, *arguments), _can_send_again)


def let_results_wait(backend: Any) -> None:
    """Make django-celery-results wait too. `result_backend_always_retry` does not cover an outage there."""
    module = sys.modules.get("django_celery_results.backends.database")
    if module is None or not isinstance(backend, module.DatabaseBackend) or "store_result" in vars(backend):
        return

    def store_result(*args: object, **kwargs: object) -> object:
        return _repeat(partial(type(backend).store_result, backend, *args, **kwargs), _prepare_to_store_again)

    backend.store_result = store_result


def _repeat(call: Callable[[], T], again: Callable[[Exception], bool]) -> T:
    waiter = _WAITER.get()
    try:
        return call()
    except Exception as error:
        if waiter is None or not again(error):
            raise
    _log.warning("waiting for MySQL, to send a task or to store a result")
    with waiter.meanwhile():
        while True:
            try:
                return call()
            except Exception as error:
                if not again(error) or waiter.sleep(_AGAIN_S):
                    raise


def _can_send_again(error: Exception) -> bool:
    """A sender only gets kombu's error outside of a transaction, and the driver's or Django's is its cause."""
    return isinstance(error, OperationalError) and error.__cause__ is not None and _is_outage(error.__cause__)


def _prepare_to_store_again(error: Exception) -> bool:
    """Close Django's connections that an outage has broken. Return False for other errors, and in a transaction."""
    from django.db import Error, connections

    broken = [one for one in connections.all(initialized_only=True) if one.errors_occurred]
    in_transaction = any(one.in_atomic_block or (one.connection and not one.autocommit) for one in broken)
    if in_transaction or not (isinstance(error, Error) and _is_outage(error)):
        return False
    for connection in broken:
        with suppress(Error):
            connection.close()
    return True


def _is_outage(error: BaseException) -> bool:
    match error.args:
        case (int(errno), *_):  # it is 0 for a connection that the driver has already given up
            return classify(Stage.WORKING, errno or None, oceanbase=False) is Kind.RECONNECT
    return False
