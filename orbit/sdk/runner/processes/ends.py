"""What the end of a child process says about its handler. No clock, no I/O."""

from __future__ import annotations

import re
import signal
from itertools import takewhile
from pathlib import Path
from typing import Final

from orbit.runtime.exceptions import line_among, portable
from orbit.sdk.runner.outcome import Code, Crashed
from orbit.sdk.runner.processes.messages import Exit

_STACK: Final = b"Stack (most recent call first):"
"""Begins the Python frames of a dump. Since Python 3.14, a "C stack trace" follows those of a crash."""
_FRAME: Final = re.compile(rb'^  File "(.*)", line (\d+) in ', re.MULTILINE)
_RUNNER: Final = f"{Path(__file__).parents[1]}/"


def outcome_of_exit(end: Exit, stacks: bytes) -> Crashed:
    """Return the outcome of a handler whose process has ended. `stacks` is all that its `faulthandler` wrote."""
    line = _line_of(stacks)
    if end.killed:
        return Crashed(Code.HANDLER_CANCELLED, line=line)
    return Crashed(Code.HANDLER_CRASHED, name_of(end), line=line)


def name_of(end: Exit) -> str:
    """Return the signal, such as SIGSEGV, or the exit code, such as EXIT_3. Orbit groups tasks by this word."""
    code = end.code or 0
    if code >= 0:
        return f"EXIT_{code}"
    return signal.Signals(-code).name if -code in set(signal.Signals) else f"SIGNAL_{-code}"


def _line_of(stacks: bytes) -> str | None:
    frames = _FRAME.findall(stacks.rpartition(_STACK)[2])
    lines = (f"{file.decode('unicode_escape', 'replace')}:{int(number)}" for file, number in frames)
    # Beyond the runner's frames are those of the program that has forked.
    inside = list(takewhile(lambda line: not line.startswith(_RUNNER), lines))
    return portable(line_among(inside[::-1])) if inside else None
