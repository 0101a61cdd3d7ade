"""Run a command for the sandbox, and end everything that it has started: `python -I -S guard.py PARENT COMMAND…`.

PARENT is the sandbox's process id. This is a separate process, because the sandbox itself can be killed. When a shell
ends, its children continue to run. This process is their subreaper (prctl(2), PR_SET_CHILD_SUBREAPER), so it then
becomes their parent and can end them. Other systems than Linux have no subreaper; see `Orphans`.

The command must get each signal once. Ctrl-C, timeout(1) and others send it to the whole process group, and the command
is in it, so that it can read from the terminal. But a signal can also be sent to the sandbox alone. This process is in
the group too, so it knows: if it gets the signal itself, the command has it already. The sandbox passes on what it gets
as another signal; see `RELAYED_AS`.

This file imports only the standard library, so that it starts within milliseconds.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

RELAYED_AS: dict[int, int] = {
    signal.SIGINT: signal.SIGUSR1,
    signal.SIGTERM: signal.SIGUSR2,
    signal.SIGHUP: signal.SIGVTALRM,
}
RELAYED_FOR = {relay: number for number, relay in RELAYED_AS.items()}
SIGNALS = tuple(RELAYED_AS)

GRACE_S = 15.0
"""How long a command may take to end after a signal. The receiver needs up to 10 s for its drain."""
STRAY_GRACE_S = 5.0
"""How long the remaining processes of a command may take to end, and all of them after the sandbox was killed."""
SETTLE_S = 0.2
"""How long to wait for a signal to the group after the sandbox got one. timeout(1) sends both."""
ONCE_S = 1.0
"""The same signal within this time counts once."""

_PR_SET_CHILD_SUBREAPER = 36
_POLL_S = 0.05
_PS_EVERY_S = 0.5


class ReceivedSignals:
    """The signals so far: those to the process group, which the command has too, and those to the sandbox alone."""

    def __init__(self) -> None:
        self.by_group: list[int] = []
        self.by_sandbox: list[int] = []
        for number in SIGNALS:
            signal.signal(number, lambda number, _: self.by_group.append(number))
            signal.signal(RELAYED_AS[number], lambda relay, _: self.by_sandbox.append(RELAYED_FOR[relay]))

    def take(self) -> int | None:
        """Return the oldest signal, and forget all."""
        numbers = [*self.by_group, *self.by_sandbox]
        self.by_group.clear()
        self.by_sandbox.clear()
        return numbers[0] if numbers else None


def main() -> int:
    """Run the command. Return its exit status like a shell: 128 + signal, 127 or 126 if it cannot be started."""
    sandbox, command = int(sys.argv[1]), sys.argv[2:]
    orphans = Orphans()
    received = ReceivedSignals()
    try:
        process = subprocess.Popen(command)  # noqa: S603 - the user's command
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}\n")
        return 127 if isinstance(error, FileNotFoundError) else 126
    guard = Guard(process, received, sandbox, orphans)
    status = guard.wait()
    guard.end_rest()
    return status if status >= 0 else 128 - status


class Guard:
    """A running command."""

    def __init__(
        self, process: subprocess.Popen[bytes], received: ReceivedSignals, sandbox: int, orphans: Orphans
    ) -> None:
        self._orphans = orphans
        self._process = process
        self._received = received
        self._sandbox = sandbox
        self._signal: int | None = None
        self._whole_group = False  # whether the first signal was sent to the group

    def wait(self) -> int:
        """Wait for the command and return its status. Pass on the first signal; after a second one, kill it."""
        ends_at = since = float("inf")
        while True:
            with suppress(subprocess.TimeoutExpired):
                return self._process.wait(_POLL_S)
            self._orphans.track(every_s=_PS_EVERY_S)
            now = time.monotonic()
            if self._signal is None and self._orphaned:
                self._signal = signal.SIGTERM
                self._orphans.track()
                self._process.terminate()
                ends_at = now + STRAY_GRACE_S
            elif self._received.by_group or self._received.by_sandbox:
                if self._signal is None:
                    self._pass_on()
                    since, ends_at = now, now + GRACE_S
                elif self._received.take() != self._signal or now > since + ONCE_S:
                    return self._kill("received a second signal")
            elif now > ends_at:
                return self._kill("the command did not end in time")

    def end_rest(self) -> None:
        """End what the command has left running. After a signal, it may still be draining, like a receiver."""
        if self._signal is None:  # the signal may have ended the command at once
            self._note()
        patient = self._signal is not None and not self._orphaned
        self._orphans.end(GRACE_S if patient else STRAY_GRACE_S, told=os.getpgrp() if self._whole_group else None)

    @property
    def _orphaned(self) -> bool:
        """Whether the sandbox was killed."""
        return os.getppid() != self._sandbox

    def _note(self) -> None:
        self._whole_group = bool(self._received.by_group)
        self._signal = self._received.take()

    def _pass_on(self) -> None:
        time.sleep(SETTLE_S)
        self._note()
        assert self._signal is not None, "there was one"
        if not self._whole_group:
            self._orphans.track()
            self._process.send_signal(self._signal)
        _say(f"received {signal.Signals(self._signal).name}: waiting up to {GRACE_S:.0f} s for the command to end")

    def _kill(self, why: str) -> int:
        _say(f"{why}: killing the command")
        self._process.kill()
        return self._process.wait()


def _say(text: str) -> None:
    with suppress(OSError):
        sys.stderr.write(f"sandbox: {text}\n")
        sys.stderr.flush()


class Orphans:
    """The descendants of this process whose parents have ended.

    On Linux, they become its children. Elsewhere, it notes its descendants from ps(1) while their parents still run.
    That misses a process which starts and loses its parent between two looks. Children that this process
    already has are left alone: after `server & exec program`, they are not the program's.
    """

    def __init__(self) -> None:
        prctl = getattr(ctypes.CDLL(None), "prctl", None)
        self._adopts = (
            prctl is not None and Path("/proc/self/stat").exists() and prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
        )
        self._known: dict[int, tuple[int, str]] = {}
        self._looked = float("-inf")
        self._inherited: set[int] = set()
        self._inherited = self._find()
        self._known.clear()

    def track(self, *, every_s: float = 0) -> None:
        """Note the descendants, unless the kernel does, or this was done within `every_s`."""
        if self._adopts or time.monotonic() < self._looked + every_s:
            return
        table = _ps()
        # With another start time, the id now belongs to a stranger.
        family = {pid for pid, (_, started) in self._known.items() if pid in table and table[pid][1] == started}
        family.add(os.getpid())
        while born := {pid for pid, (parent, _) in table.items() if parent in family} - family - self._inherited:
            family |= born
        self._known = {pid: table[pid] for pid in family - {os.getpid()}}
        self._looked = time.monotonic()

    def end(self, grace_s: float, *, told: int | None) -> None:
        """End them with SIGTERM, and with SIGKILL after `grace_s` in total. Wait for each of them.

        When one ends, its own children become orphans, so this continues until none is left. Those in the process
        group `told` get no SIGTERM, because they already have a signal.
        """
        deadline = time.monotonic() + grace_s
        asked: set[int] = set()
        while orphans := self._find():
            late = time.monotonic() >= deadline
            for pid in orphans:
                with suppress(ProcessLookupError):
                    if late:
                        os.kill(pid, signal.SIGKILL)
                    elif pid not in asked and os.getpgid(pid) != told:
                        os.kill(pid, signal.SIGTERM)
                asked.add(pid)
                with suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)
            time.sleep(_POLL_S)

    def _find(self) -> set[int]:
        if self._adopts:
            return _children(os.getpid()) - self._inherited
        self.track()
        return {pid for pid, (parent, _) in self._known.items() if parent not in self._known}


def _ps() -> dict[int, tuple[int, str]]:
    """Return the parent and the start time of each running process, or nothing if there is no ps."""
    command = ["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart="]
    try:
        # Its own session keeps Ctrl-C from cutting the list short.
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as ps:  # noqa: S603 - a fixed command
            rows = [line.split(maxsplit=3) for line in ps.communicate()[0].splitlines()]
    except OSError:
        return {}
    return {int(pid): (int(parent), at) for pid, parent, state, at in rows if state[0] != "Z" and int(pid) != ps.pid}


def _children(parent: int) -> set[int]:
    """Return the children of a process, including zombies, from /proc/PID/stat (proc(5): field 4 is the parent)."""
    found = set()
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            with suppress(OSError):  # it ended in the meantime
                # The second field is the program's name in parentheses, which can contain any character.
                after_name = (folder / "stat").read_text().rpartition(")")[2].split()
                if int(after_name[1]) == parent:
                    found.add(int(folder.name))
    return found


if __name__ == "__main__":
    sys.exit(main())
