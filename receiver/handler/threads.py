"""Run a plain function in a thread. Each call gets a new one, so that no thread-local value reaches another event."""

from __future__ import annotations

import asyncio
import sys
import threading
import traceback
from contextlib import suppress
from contextvars import copy_context
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from receiver.handler.guard import NotAllowed

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

NAME: Final = "receiver-handler"
"""These threads have the whole context, so `handed` leaves them alone."""

MOST: Final = 512
"""Python cannot end a thread, so those of calls that hang add up."""

_places: Final = threading.BoundedSemaphore(MOST)


async def in_thread(function: Callable[[], T]) -> T:
    """Call a function in a copy of this context. If this is cancelled, the thread goes on, and nobody waits for it."""
    loop, context = asyncio.get_running_loop(), copy_context()
    ended: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def tell(outcome: tuple[Any, BaseException | None]) -> None:
        if not ended.cancelled():
            ended.set_result(outcome)

    def run() -> None:
        outcome: tuple[Any, BaseException | None]
        try:
            outcome = context.run(function), None
        except BaseException as error:  # noqa: BLE001 - raised by the caller
            outcome = None, error
        with suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(tell, outcome)
        _places.release()
        close_django_connections()

    if not _places.acquire(blocking=False):
        raise NotAllowed(f"{MOST} earlier calls have never returned: give them a timeout, and restart the receiver")
    thread = threading.Thread(target=run, name=NAME, daemon=True)
    try:
        thread.start()
    except RuntimeError:
        _places.release()
        raise
    try:
        value, error = await ended
    except asyncio.CancelledError as cancelled:
        raise cancelled.with_traceback(_where(thread)) from None
    if error is not None:
        raise error
    result: T = value
    return result


def close_django_connections() -> None:
    """Close the connections that Django has opened for this thread, as it does at the end of a request."""
    if (connections := getattr(sys.modules.get("django.db"), "connections", None)) is not None:
        with suppress(Exception):  # Django can be imported without settings
            connections.close_all()


def _where(thread: threading.Thread) -> TracebackType | None:
    """Return a traceback that ends where the thread is now, so that a timeout names the user's line."""
    trace = None
    if (innermost := sys._current_frames().get(thread.ident or 0)) is not None:  # noqa: SLF001 - the documented way
        for frame, line in traceback.walk_stack(innermost):
            trace = TracebackType(trace, frame, frame.f_lasti, line or 0)
    return trace
