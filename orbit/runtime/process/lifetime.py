"""How the process of a command begins and ends.

`begin` comes before all large imports, so that a signal is never lost, also if this is process 1 of a container, whose
signals the kernel ignores until there is a handler. `leave` ends the process without waiting for threads that hang, for
example in the resolver. This module imports only small modules of the standard library.
"""

from __future__ import annotations

import atexit
import faulthandler
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, Final, NoReturn, TypeAlias

from orbit.runtime.frames import current_frames
from orbit.runtime.output import OutputFailed, guard_stdout
from orbit.runtime.process.journal import as_error
from orbit.runtime.process.native import Empty, SimpleQueue, is_patched, original, start_thread
from orbit.runtime.process.streams import LAST_LINES_S, background_stderr, drain_stderr, occupy_closed

FAILURE: Final = 1
INTERRUPTED: Final = 130
READER_LEFT: Final = 128 + signal.SIGPIPE
"""What a shell reports for a program whose pipe has no reader. The reader wanted this, so nothing is said."""
_Handler: TypeAlias = Callable[[int, FrameType | None], Any] | int | None

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)

ONCE_S: Final = 0.2
"""The same signal within this time counts once."""


class NewSignals:
    """Tells a second signal from the same one: timeout(1) and others send it to a process and to its process group."""

    def __init__(self) -> None:
        self._last: dict[int, float] = {}

    def __call__(self, number: int) -> bool:
        """Whether this signal, which has just arrived, counts."""
        now = time.monotonic()
        before, self._last[number] = self._last.get(number, -ONCE_S), now
        return now - before >= ONCE_S


class _EarlySignals:
    """Handles signals until the command does this itself."""

    def __init__(self) -> None:
        self.begun = False
        self.drains = False
        self.as_shell = False
        self.received: list[signal.Signals] = []
        self._is_new = NewSignals()
        self.undo: list[Callable[[], object]] = []

    def __call__(self, number: int, _frame: FrameType | None) -> None:
        if not self._is_new(number):
            return
        if self.drains and not self.received:
            self.received.append(signal.Signals(number))
            return
        for undo in self.undo:
            undo()
        say_error("error: interrupted")
        exit_now(FAILURE if self.drains else 128 + number if self.as_shell else INTERRUPTED)


_early: Final = _EarlySignals()


def begin(*, drains: bool = False, as_shell: bool = False) -> None:
    """Prepare the process of a command: its streams and signals.

    Until the command handles signals itself, the first one ends the process with 130, or `as_shell` with 128 + its
    number. If the command `drains`, the signal is kept for `shutdown_signals`.
    """
    occupy_closed()
    background_stderr()
    guard_stdout()
    if sys.stdin is None:
        sys.stdin = open(0, closefd=False)  # noqa: SIM115 - reading from it fails, and the error says why
    _early.begun, _early.drains, _early.as_shell = True, drains, as_shell
    for which in SIGNALS:
        signal.signal(which, _early)


def show_crashes() -> None:
    """If C code crashes the process, write the lines of its threads to stderr. Otherwise nothing says where."""
    if not faulthandler.is_enabled():
        faulthandler.enable(2)


def say_error(text: str) -> None:
    """Write why the process ends to stderr."""
    sys.stderr.write(f"{as_error(text)}\n")


def received() -> list[signal.Signals]:
    """Return the signals that arrived before the command handled them."""
    return _early.received


@contextmanager
def undone_by_signal(undo: Callable[[], object]) -> Iterator[None]:
    """Call `undo` if a signal ends the process while it is in this context."""
    _early.undo.append(undo)
    try:
        yield
    finally:
        _early.undo.remove(undo)


def has_begun() -> bool:
    """Whether this process is a command of this project, so that nothing runs in it after the command."""
    return _early.begun


def leave(code: int) -> NoReturn:
    """Write what is still in the buffers, and end the process."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except (OSError, OutputFailed) as error:
        if isinstance(error, OutputFailed) and error.reader_left:
            exit_now(code or READER_LEFT)
        say_error(f"error: {error}")
        code = code or FAILURE
    exit_now(code)


def exit_now(code: int) -> NoReturn:
    """End the process without waiting for anything but the last lines on stderr. Can be called in any thread."""
    if threading.current_thread() is threading.main_thread():
        _ignore_signals()
    drain_stderr()
    os._exit(code)


def keep_exit_code(code: int) -> None:
    """Let a signal not change the exit code while Python ends this process. Call it when a program's work is done.

    As long as the program itself still does something, signals have the same effect as before.
    """
    for which in SIGNALS:
        former = signal.getsignal(which)

        def handle(number: int, _frame: FrameType | None, former: _Handler = former) -> None:
            if is_finishing():
                exit_now(code)
            signal.signal(number, former or signal.SIG_DFL)
            signal.raise_signal(number)

        signal.signal(which, handle)
    # Handlers written in Python do not run until the very end.
    atexit.register(_ignore_signals)


def is_finishing() -> bool:
    """Whether the program has reached its end, and Python waits for other threads."""
    frame = current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    if frame is None:
        return not is_patched("threading")  # a greenlet is not among the frames
    return frame.f_globals.get("__name__") == threading.__name__


def _ignore_signals() -> None:
    for which in SIGNALS:
        signal.signal(which, signal.SIG_IGN)


@contextmanager
def overheard_signals(note: Callable[[int], None]) -> Iterator[None]:
    """Inside this context, call `note` in another thread for each SIGTERM and SIGINT, and pass them on.

    Python's own handlers do not run while something blocks the main thread. But Python also writes the number of each
    signal to a descriptor, at once. That of the event loop gets them from here.
    """
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    passed_on = signal.set_wakeup_fd(writing, warn_on_full_buffer=False)

    ended: SimpleQueue[None] = SimpleQueue()

    def listen() -> None:
        try:
            while numbers := os.read(reading, 64):
                for number in numbers:
                    if number in SIGNALS:
                        note(number)
                if passed_on != -1:
                    with suppress(OSError):
                        os.write(passed_on, numbers)
        finally:
            ended.put(None)

    start_thread(listen)
    try:
        yield
    finally:
        signal.set_wakeup_fd(passed_on, warn_on_full_buffer=False)
        original("os", "close")(writing)  # gevent can put the closing off
        ended.get()
        os.close(reading)


class TimeLimit:
    """Ends the process when the time that it may take to stop is over, whatever it still does.

    A handler can ignore its cancellation or block the event loop, and Python waits for all threads before it exits.
    `last` writes the last line and returns the exit code, or None if the process may continue for now. It runs in
    another thread.
    """

    def __init__(self, last: Callable[[], int | None]) -> None:
        self._last = last
        self._ends: SimpleQueue[float] = SimpleQueue()
        start_thread(self._watch)

    def within(self, seconds: float) -> None:
        """End the process in `seconds`, or earlier if this was already asked for. Safe in a signal handler."""
        self._ends.put(time.monotonic() + seconds)

    def _watch(self) -> None:
        end = self._ends.get()
        while (left := end - time.monotonic()) > 0:
            try:
                end = min(end, self._ends.get(timeout=left))
            except Empty:
                break
        while (code := self._code()) is None:
            time.sleep(LAST_LINES_S)
        exit_now(code)

    def _code(self) -> int | None:
        codes: SimpleQueue[int | None] = SimpleQueue()
        # Writing the last line can hang too.
        start_thread(lambda: codes.put(self._last()))
        try:
            return codes.get(timeout=LAST_LINES_S)
        except Empty:
            return FAILURE
