"""Signals of the operating system as events."""

from __future__ import annotations

import asyncio
import os
import signal
from types import SimpleNamespace

import pytest

from orbit.runtime.process import lifetime
from orbit.runtime.shutdown import Shutdown, shutdown_signals


@pytest.mark.parametrize("which", [signal.SIGTERM, signal.SIGINT])
async def test_the_first_signal_asks_for_a_drain_and_the_second_for_an_end(
    which: signal.Signals, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lifetime, "ONCE_S", 0.0)
    before = signal.getsignal(which)
    with shutdown_signals() as shutdown:
        assert not shutdown.drain.is_set()
        os.kill(os.getpid(), which)
        async with asyncio.timeout(5):
            await shutdown.drain.wait()
        assert shutdown.first is which
        assert not shutdown.hard.is_set()
        os.kill(os.getpid(), which)
        async with asyncio.timeout(5):
            await shutdown.hard.wait()
        assert shutdown.first is which
    assert signal.getsignal(which) is before


def test_a_signal_to_the_process_and_its_group_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    readings = iter((100.0, 100.05, 100.06))
    monkeypatch.setattr(lifetime, "time", SimpleNamespace(monotonic=lambda: next(readings)))
    shutdown = Shutdown()
    shutdown.request(signal.SIGTERM)
    shutdown.request(signal.SIGTERM)  # at once, like timeout(1)
    assert (shutdown.drain.is_set(), shutdown.hard.is_set()) == (True, False)
    shutdown.request(signal.SIGINT)
    assert shutdown.hard.is_set()
