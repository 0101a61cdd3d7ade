"""The standard streams of a command: closed ones are kept closed, and nobody waits for a reader of stderr.

This module is imported before everything else, so it imports only small modules of the standard library.
"""

from __future__ import annotations

import atexit
import io
import os
import select
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from orbit.runtime.process.native import Empty, SimpleQueue, start_thread

LINES: Final = 10_000
"""So many pieces of text wait for a slow reader of stderr. More are dropped and counted."""

LAST_LINES_S: Final = 1.0
"""How long a process waits at its end until a slow reader has taken its last lines."""

_AT_ONCE_BYTES: Final = 64 * 1024


def occupy_closed() -> None:
    """Open the null device on each closed descriptor from 0 to 2.

    Otherwise the next socket gets that number, and what is written to stderr goes into it; libuv even ends the process.
    The null device is opened for the wrong direction, so that using it still fails, as on a closed descriptor.
    """
    for descriptor in (0, 1, 2):
        try:
            os.fstat(descriptor)
        except OSError:
            # The system always returns the lowest free number.
            os.open(os.devnull, os.O_WRONLY if descriptor == 0 else os.O_RDONLY)


class BackgroundWriter(io.RawIOBase):
    """Writes to a descriptor in a thread of its own. Writing never waits and never fails.

    If the reader has stopped, up to LINES pieces of text are kept. The rest is dropped, and one line says how much it
    was. Errors are ignored, because there is no other place to report them. After a fork, the child writes directly.
    """

    def __init__(self, descriptor: int, *, most: int = LINES) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._most = most
        self._direct = False
        self.lost: Callable[[int], str] = "{} lines were lost because nobody read them".format
        """Returns the line about lost text."""
        # SimpleQueue is safe in signal handlers, unlike a lock or a Queue.
        self._waiting: SimpleQueue[bytes | SimpleQueue[None]] = SimpleQueue()
        self._dropped: SimpleQueue[None] = SimpleQueue()
        start_thread(self._run)
        os.register_at_fork(after_in_child=self._forked)

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Whether the descriptor is a terminal."""
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: Any) -> int:
        """Take the text, or drop it if too much is waiting. Safe in any thread and in a signal handler."""
        text = bytes(data)
        if self._direct:
            self._write(text)
            return len(text)
        for line in text.splitlines(keepends=True):
            if self._waiting.qsize() >= self._most:
                self._dropped.put(None)
            else:
                self._waiting.put(line)
        return len(text)

    def drain(self, within_s: float) -> None:
        """Wait until everything is written, but at most `within_s` seconds."""
        if not self._direct:
            written: SimpleQueue[None] = SimpleQueue()
            self._waiting.put(written)
            with suppress(Empty):
                written.get(timeout=within_s)

    def _forked(self) -> None:
        self._direct = True

    def _run(self) -> None:
        while True:
            text, reached = self._next()
            # What was dropped until now came after this text.
            dropped = self._dropped.qsize()
            self._write(text)
            if dropped:
                for _ in range(dropped):
                    self._dropped.get()
                self._write(f"{self.lost(dropped)}\n".encode())
            if reached is not None:
                reached.put(None)

    def _next(self) -> tuple[bytes, SimpleQueue[None] | None]:
        """Wait for text. Return everything that waits, up to a limit or a waiting `drain`."""
        pieces: list[bytes] = []
        size = 0
        item = self._waiting.get()
        while isinstance(item, bytes):
            pieces.append(item)
            size += len(item)
            if size >= _AT_ONCE_BYTES:
                return b"".join(pieces), None
            try:
                item = self._waiting.get_nowait()
            except Empty:
                return b"".join(pieces), None
        return b"".join(pieces), item

    def _write(self, text: bytes) -> None:
        view = memoryview(text)
        while view:
            try:
                view = view[os.write(self._descriptor, view) :]
            except BlockingIOError:  # another process has made the shared descriptor non-blocking
                select.select((), (self._descriptor,), ())
            except OSError:
                return


def background_stderr() -> BackgroundWriter | None:
    """Let `sys.stderr` write in the background: logs, warnings, and whatever a library prints.

    Return what writes, or None if `sys.stderr` was replaced, for example by a test. Can be called again.
    """
    if sys.stderr is sys.__stderr__:
        # If the process was started without a stderr, descriptor 2 can be anything by now, such as a socket.
        descriptor = os.open(os.devnull, os.O_WRONLY) if sys.stderr is None else 2
        sys.stderr = io.TextIOWrapper(
            BackgroundWriter(descriptor),  # with write_through, no buffer is needed
            encoding="utf-8" if sys.stderr is None else sys.stderr.encoding,
            errors="backslashreplace",
            write_through=True,
        )
        atexit.register(drain_stderr)
    target = getattr(sys.stderr, "buffer", None)
    return target if isinstance(target, BackgroundWriter) else None


def drain_stderr() -> None:
    """Wait until everything was written to stderr, but not long."""
    target = getattr(sys.stderr, "buffer", None)
    if isinstance(target, BackgroundWriter):
        target.drain(LAST_LINES_S)
