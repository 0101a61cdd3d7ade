"""`pytest --jitter SEED`: make the event loop of the tests as uneven as that of a busy machine, to find races.

Bytes that have arrived on a socket are noticed late, and the whole loop stalls, so that timers become due together.
Neither breaks a promise of asyncio, so a test that fails relies on an order that nothing guarantees. The processes that
tests start are not affected.
"""

from __future__ import annotations

import random
import selectors
import time

import pytest

LATE_MAX_S = 0.04
VERY_LATE_MAX_S = 0.15
"""Longer than the pause between two queries of a node's poller."""
STALL_MAX_S = 0.03
EARLY = 300
"""After so many reads and turns, a test is disturbed less and less often, so that long ones still end in time."""


class Dice:
    """Decides what is late. Each test begins with its own sequence."""

    def __init__(self) -> None:
        self.begin("")

    def begin(self, seed: str) -> None:
        self._random = random.Random(seed)
        self._thrown = 0

    def delay(self, chance: float, most_s: float) -> float:
        self._thrown += 1
        if self._random.random() >= chance * min(1, EARLY / self._thrown):
            return 0
        return self._random.uniform(0, most_s)


_dice = Dice()


def _lateness() -> float:
    return _dice.delay(0.2, LATE_MAX_S) or _dice.delay(0.02, VERY_LATE_MAX_S)


class UnevenSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self._noticed_at: dict[int, float] = {}

    def select(self, timeout=None):
        ready = super().select(timeout)
        if stall_s := _dice.delay(0.02, STALL_MAX_S):
            time.sleep(stall_s)
        now = time.monotonic()
        self._noticed_at = {key.fd: self._noticed_at.get(key.fd) or now + _lateness() for key, _ in ready}
        noticed = [(key, events) for key, events in ready if self._noticed_at[key.fd] <= now]
        for key, _ in noticed:
            del self._noticed_at[key.fd]
        if ready and not noticed and timeout != 0:
            time.sleep(0.001)  # the socket stays ready, so the next call would return at once
        return noticed


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--jitter", metavar="SEED", help="delay sockets and stall the event loop at random")


def pytest_runtest_call(item: pytest.Item) -> None:
    _dice.begin(f"{item.config.getoption('--jitter')} {item.nodeid}")
