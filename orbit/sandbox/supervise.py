"""Run a command in a sandbox, and react to signals.

The command stays in the terminal's foreground process group, so that a shell or a client can read from the terminal.
The sandbox's own processes have their own sessions and are ended afterwards. `processes/guard.py` passes signals on to
the command and ends its processes.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from enum import Enum
from typing import TYPE_CHECKING, Final

from orbit.sandbox.processes import guard

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import FrameType

    from orbit.sandbox.stack import Sandbox

_POLL_S: Final = 0.1


class Interrupted(BaseException):
    """A signal came while the sandbox was starting. It is a BaseException, so that error handlers do not catch it."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


class _Stage(Enum):
    STARTING = "starting"  # a signal stops the start
    RUNNING = "running"  # a signal is passed on to the command
    ENDING = "ending"  # a signal has no effect: everything is already being stopped


class Signals:
    """Handles SIGINT, SIGTERM and SIGHUP, depending on the stage."""

    def __init__(self) -> None:
        self._stage = _Stage.STARTING
        self.received: list[signal.Signals] = []
        self._command: subprocess.Popen[bytes] | None = None

    def install(self) -> None:
        """Handle SIGINT, SIGTERM and SIGHUP for the rest of this process."""
        for number in guard.SIGNALS:
            signal.signal(number, self._handle)

    def running(self) -> None:
        """From now on, record signals instead of raising an exception."""
        self._stage = _Stage.RUNNING
        self.received.clear()

    def pass_to(self, process: subprocess.Popen[bytes]) -> None:
        """Pass on all signals to the guard of a command, also those since `running()`."""
        self._command = process
        for number in self.received:
            process.send_signal(guard.RELAYED_AS[number])

    def ending(self) -> None:
        """From now on, ignore signals: the clean-up has its own deadlines and must not be interrupted."""
        self._stage = _Stage.ENDING

    def _handle(self, number: int, _frame: FrameType | None) -> None:
        match self._stage:
            case _Stage.STARTING:
                self.ending()
                raise Interrupted(number)
            case _Stage.RUNNING:
                self.received.append(signal.Signals(number))
                if self._command is not None:
                    self._command.send_signal(guard.RELAYED_AS[number])
            case _Stage.ENDING:
                pass


def run_command(command: Sequence[str], sandbox: Sandbox, signals: Signals) -> int:
    """Run the command with the sandbox's variables. Return its exit status like a shell (128 + signal)."""
    process = subprocess.Popen(  # noqa: S603 - the user's command
        [sys.executable, "-I", "-S", guard.__file__, str(os.getpid()), *command],
        env=sandbox.environ(os.environ),
    )
    signals.pass_to(process)
    try:
        status = process.wait()
    finally:
        signals.ending()
    # If a signal comes before the guard can handle it, it ends the guard, and there is no command yet.
    return status if status >= 0 else 128 + guard.RELAYED_FOR.get(-status, -status)


def stay(signals: Signals, failed: Callable[[], str | None]) -> str | None:
    """Wait for a signal, or until `failed` reports that something ended by itself. Return that report."""
    while not signals.received:
        failure = failed()
        if failure is not None:
            return failure
        time.sleep(_POLL_S)
    return None
