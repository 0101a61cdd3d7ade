"""A plugin of pytest that stops a test's clock while the sandbox gets a MySQL server in this process.

A download, a pull or an initialisation can take minutes, and falls on whichever test is first. So each way has a limit
of its own. pytest-timeout's `func_only` would leave all fixtures without a limit, and miss a start inside a test.
"""

from __future__ import annotations

import signal
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from orbit.sandbox.mysql import debian, mysqld, obtain

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator
    from types import FrameType

_LIMIT = "mysql_start_timeout"
_CLOCK = pytest.StashKey["Clock"]()


class Clock:
    """The alarm that pytest-timeout has set for one test. Several threads can start servers at the same time."""

    def __init__(self, start_limit_s: float) -> None:
        self._start_limit_s = start_limit_s
        self._lock = threading.Lock()
        self._starts = 0
        self._left_s = 0.0
        self._patch = pytest.MonkeyPatch()
        self._cancelled = False
        self._fail_test = signal.signal(signal.SIGALRM, self._expire)
        # Every start passes here, whether it comes from a fixture, a test or `open_sandbox`.
        self._patch.setattr(obtain._Provisioner, "by", self._stopped()(obtain._Provisioner.by))

    def cancel(self) -> None:
        with self._lock:
            self._cancelled = True  # a start that outlives its test must not set the alarm again
        self._patch.undo()

    @contextmanager
    def _stopped(self) -> Iterator[None]:
        with self._lock:
            self._starts += 1
            if self._starts == 1 and not self._cancelled:
                self._left_s, _ = signal.setitimer(signal.ITIMER_REAL, self._start_limit_s)
        try:
            yield
        finally:
            with self._lock:
                self._starts -= 1
                if self._starts == 0 and not self._cancelled:
                    signal.setitimer(signal.ITIMER_REAL, self._left_s)

    def _expire(self, number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        if self._starts:
            pytest.fail(f"MySQL did not start in {self._start_limit_s:g} s; `-o {_LIMIT}=SECONDS` allows more")
        self._fail_test(number, frame)


def pytest_addoption(parser: pytest.Parser) -> None:
    default_s = debian.DOWNLOAD_DEADLINE_S + mysqld.INITIALISE_DEADLINE_S + mysqld.START_DEADLINE_S
    parser.addini(_LIMIT, "seconds for each way of getting a MySQL server", type="float", default=default_s)


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_timeout_set_timer(item: pytest.Item) -> Generator[None, object, object]:
    result = yield
    if signal.getitimer(signal.ITIMER_REAL)[0]:  # not with --timeout-method=thread
        item.stash[_CLOCK] = Clock(item.config.getini(_LIMIT))
    return result


@pytest.hookimpl(optionalhook=True)
def pytest_timeout_cancel_timer(item: pytest.Item) -> None:
    if _CLOCK in item.stash:
        item.stash[_CLOCK].cancel()
