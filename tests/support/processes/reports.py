"""Show in the report of a failed test which of its processes have ended, and what each has logged.

A wait for rows or pages goes on when a process ends, because many tests end one on purpose. If the wait then times out,
this report shows why. `tests/conftest.py` has the hooks.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio.subprocess import Process

_LAST_LINES = 100
_reports: list[ProcessReport] = []


class ProcessReport:
    """The state of one process, and the last `lines` of its stderr."""

    def __init__(self, name: str, process: Process) -> None:
        self._name = name
        self._process = process
        self._state_at_cleanup: str | None = None
        self.lines: deque[str] = deque(maxlen=_LAST_LINES)

    @property
    def title(self) -> str:
        return f"{self._name} (pid {self._process.pid}) {self._state()}"

    @property
    def is_closed(self) -> bool:
        return self._state_at_cleanup is not None

    def close(self) -> None:
        """Call this before the cleanup kills the process, so that the kill does not look like the failure's cause."""
        self._state_at_cleanup = self._state()

    def _state(self) -> str:
        code = self._process.returncode
        return self._state_at_cleanup or ("was running" if code is None else f"HAD ENDED with exit code {code}")


def report_on(name: str, process: Process) -> ProcessReport:
    """Show the process with each failure, until the end of the test in which its report is closed."""
    _reports.append(report := ProcessReport(name, process))
    return report


def report_sections() -> list[tuple[str, str]]:
    """Return a title and a text for each process."""
    return [(report.title, "\n".join(report.lines)) for report in _reports]


def forget_closed_reports() -> None:
    """Keep only the processes that a fixture shares with the next test."""
    _reports[:] = [report for report in _reports if not report.is_closed]
