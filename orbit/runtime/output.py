"""Write data to stdout completely, or report that this failed."""

from __future__ import annotations

import codecs
import errno
import io
import os
import select
import sys
from contextlib import suppress
from typing import Any, Final, TextIO

_STDOUT: Final = 1
_STDERR: Final = 2
_ESCAPED: Final = "orbit.escaped"

_guarded: TextIO | None = None
_reserved: TextIO | None = None
"""The real stdout, after `reserve_stdout`."""


class OutputFailed(Exception):
    """Writing to stdout failed; the message says why. What the program did before is not undone.

    `reader_left` is true if stdout is a pipe whose reader wants no more, as with `| head`.
    """

    def __init__(self, error: OSError | None = None) -> None:
        self.reader_left = error is not None and error.errno == errno.EPIPE
        self.closed = error is None or error.errno == errno.EBADF
        if error is None or self.closed:
            super().__init__("standard output is closed")
        else:
            super().__init__(f"standard output cannot be written: {error.strerror or type(error).__name__}")


class _Stdout(io.FileIO):
    """Raises OutputFailed, so that nobody takes the error for that of another file. Later output is discarded."""

    def write(self, data: Any) -> int:
        failure = None
        try:
            return super().write(data)
        except BlockingIOError:
            raise
        except OSError as error:
            failure = OutputFailed(error)
        _discard()
        raise failure


def _escape(error: UnicodeError) -> tuple[str, int]:
    """Write characters that the encoding does not have as in JSON, so that JSON objects stay valid."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    codes = error.object[error.start : error.end].encode("utf-16-be", "surrogatepass").hex()
    return "".join(f"\\u{codes[place : place + 4]}" for place in range(0, len(codes), 4)), error.end


def guard_stdout() -> None:
    """Let everything that writes to `sys.stdout` raise OutputFailed if this fails.

    Characters that its encoding does not have are escaped.
    """
    global _guarded  # noqa: PLW0603 - stdout belongs to the process
    codecs.register_error(_ESCAPED, _escape)
    if sys.stdout is not sys.__stdout__:  # a test has replaced it
        return
    sys.stdout = _guarded = _open(_STDOUT)


def reserve_stdout() -> None:
    """Keep a command's stdout for `write_lines`, unless it is a terminal. All other output goes to stderr from now on.

    Otherwise, whatever the application prints or logs, also from C code or a child, would be mixed with the data.
    """
    global _reserved  # noqa: PLW0603 - stdout belongs to the process
    if _guarded is None or _reserved is not None or os.isatty(_STDOUT):
        return
    _reserved = _open(os.dup(_STDOUT))
    os.dup2(_STDERR, _STDOUT)
    # Without a buffer, so that nothing is left to fail the command at its end.
    sys.stdout = io.TextIOWrapper(
        io.FileIO(_STDOUT, "w", closefd=False), _reserved.encoding, _ESCAPED, write_through=True
    )


def is_terminal() -> bool:
    """Return whether `write_lines` writes to a terminal."""
    return _reserved is None and sys.stdout is not None and sys.stdout.isatty()


def _descriptor() -> int:
    return _STDOUT if _reserved is None else _reserved.fileno()


def _open(descriptor: int) -> TextIO:
    raw = _Stdout(descriptor, "w", closefd=False)
    return io.TextIOWrapper(
        io.BufferedWriter(raw),
        encoding="utf-8" if sys.stdout is None else sys.stdout.encoding,
        errors=_ESCAPED,
        line_buffering=raw.isatty(),
    )


def write_lines(*lines: str) -> None:
    """Write lines to stdout and flush them. Raises OutputFailed; later output is then discarded."""
    # sys.stdout is None if the process was started without a stdout.
    stdout = _reserved or sys.stdout
    if stdout is None:
        raise OutputFailed
    failure = None
    try:
        for line in lines:
            stdout.write(line + "\n")
        stdout.flush()
    except OSError as error:
        failure = OutputFailed(error)
        _discard()
    if failure is not None:
        raise failure


def reader_left() -> bool:
    """Return whether stdout is a pipe that nobody reads any more.

    A program that prints now and then would otherwise only notice this with its next line.
    """
    poll = select.poll()
    poll.register(_descriptor(), 0)
    return any(event & select.POLLERR for _, event in poll.poll(0))


def _discard() -> None:
    """Discard the data that is still in the buffer. Otherwise, Python would print another error when it exits.

    Source: Python documentation, module signal, "Note on SIGPIPE".
    """
    with suppress(OSError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, _descriptor())
        os.close(nowhere)
