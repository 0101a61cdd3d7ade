"""Child processes that a handler forks, for example with `multiprocessing.Pool`.

A forked child has a copy of everything, also of what belongs to the event loop: the handlers for SIGTERM and SIGINT,
and the socket through which they wake up the loop. So a signal to the child would not end the child, but stop the
parent. And a child that returns from its handler would go on as a second worker on the same connection.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
from contextlib import suppress
from typing import Final, Never
from weakref import WeakKeyDictionary

from orbit.sdk.usercode.exceptions import class_name, is_a, line_of

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

_log = logging.getLogger(__name__)

_loops: WeakKeyDictionary[asyncio.AbstractEventLoop, int] = WeakKeyDictionary()
"""The event loops that call handlers, with the threads in which they run."""

_forking = threading.local()

_ignoring: set[int] = set()
"""This process's id, if it is a worker's child, which ignores the signals."""


def separate_children() -> None:
    """Until the running event loop is closed, forked children react to signals like any other process."""
    _loops[asyncio.get_running_loop()] = threading.get_ident()


def separate_grandchildren() -> None:
    """Do the same in a worker's child process, which has no event loop."""
    _ignoring.add(os.getpid())


def leave_child(parent: int, error: BaseException | None = None) -> None:
    """If this process is not `parent`, end it, because a child must not go on after its handler.

    `error` is what the handler raised. As usual, it determines the exit code.
    """
    if os.getpid() == parent:
        return
    code = 0 if error is None else 1
    if error is not None and is_a(error, SystemExit):
        given = getattr(error, "code", 1)
        code = given if isinstance(given, int) else int(given is not None)
    elif error is not None:
        _log.error("a child process of a handler raised %s at %s", class_name(error), line_of(error))
    _exit(code)


def flush_streams() -> None:
    """Write what `print` has buffered."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()


def _exit(code: int) -> Never:
    flush_streams()
    os._exit(code & 0xFF)


def _come_back() -> None:
    _log.error("a child process of a handler went on in its parent's event loop, and was ended; use multiprocessing")
    _exit(1)


def _before() -> None:
    # Otherwise, a signal could reach the child before it has its own handlers.
    if _open_loops() or _ignoring:
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock() -> None:
    if (mask := vars(_forking).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_child() -> None:
    loops = _open_loops()
    handled = [number for number in _SIGNALS if callable(signal.getsignal(number))] if loops or _ignoring else []
    _ignoring.clear()
    if loops:
        signal.set_wakeup_fd(-1)
    for number in handled:
        signal.signal(number, signal.SIG_DFL)
    for loop in loops:
        if _loops[loop] == threading.get_ident():  # an async handler has forked, and may return to the event loop
            loop.call_soon(_come_back)
    _loops.clear()
    _unblock()  # a signal that has already come ends the child here
    if signal.SIGINT in handled:
        try:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        except KeyboardInterrupt:  # Python would ignore it, as it does all that a fork's hook raises
            _exit(1)


def _open_loops() -> list[asyncio.AbstractEventLoop]:
    return [loop for loop in _loops if not loop.is_closed()]


if hasattr(os, "register_at_fork"):  # not on Windows, which has no forks
    os.register_at_fork(before=_before, after_in_parent=_unblock, after_in_child=_in_child)
