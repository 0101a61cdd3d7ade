"""Type a page's commands into the shell that a sandbox opens."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.support.processes.sandbox_runs import Runs, line, rest
from tests.support.processes.waiting import wait_until


@contextmanager
def shell_of(command: str, runs: Runs) -> Iterator[Callable[[str], list[str]]]:
    """Run a command that opens a shell. Yield a function that types a line there, and returns what it has printed."""
    os.mkfifo(keyboard := runs.folder / "keyboard")
    shell = runs.launch("bash", "-c", f"exec {command} <{keyboard}")

    with keyboard.open("w", buffering=1) as typed:

        def printed_by(command: str) -> list[str]:
            typed.write(f"{command}\necho $? ended\n")
            lines = [line(shell)]
            while not lines[-1].endswith(" ended"):
                assert lines[-1], runs.stderr()
                lines.append(line(shell))
            assert lines.pop() == "0 ended", runs.stderr()
            return lines

        yield printed_by
        typed.write("exit\n")

    assert rest(shell) == (0, "")
    wait_until(lambda: not runs.processes(), "the end of all processes")
