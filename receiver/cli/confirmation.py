"""Asks the user before a command does something that can double or give up rows."""

from __future__ import annotations

import signal
import sys

from orbit.terminal.lines import printable
from receiver.core.command.run import EXIT_FAILURE, fail, print_stderr


def confirm(danger: str, verb: str) -> None:
    """Return if the user accepts a danger at a terminal, and otherwise exit. Skip this call for --yes."""
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        fail(f"{printable(danger)}. Nothing was changed; to {verb} all the same, add --yes", EXIT_FAILURE)
    print_stderr(f"warning: {printable(danger)}")
    print_stderr(f"{verb} all the same? [y/N]")
    # Reading the line blocks the event loop, which has nothing else to do. But the loop's signal handler would then
    # only act on Ctrl-C after the line is entered, so Python's default one is used meanwhile.
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        answer = sys.stdin.readline()
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    if answer.strip().lower() not in {"y", "yes"}:
        fail("nothing was changed", EXIT_FAILURE)
