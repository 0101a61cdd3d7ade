"""Time that passes on the lease clock when a test says so: with a suspended machine, or without."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import TYPE_CHECKING

from orbit.runtime import lease_clock
from orbit.sdk.session.channel import Channel
from tests.support.timeouts import turns

if TYPE_CHECKING:
    import pytest


def suspend(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Let this time pass on CLOCK_BOOTTIME only. It ends with the test."""
    before = lease_clock._boottime
    monkeypatch.setattr(lease_clock, "_boottime", lambda: before() + seconds)


async def let_pass(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Let this time pass at once on the lease clock, on a machine that stays awake. It ends with the test.

    Tasks that need no socket or thread do what they can before and after. `time.monotonic()` and the timers of the
    event loop do not move; for those, see `timeouts.py`. A WebSocket that is silent for `read_idle_s` ends.
    """
    await turns()
    before = lease_clock.time.monotonic
    monkeypatch.setattr(lease_clock, "time", SimpleNamespace(monotonic=lambda: before() + seconds))
    suspend(monkeypatch, seconds)
    # These two would look at the clock by themselves, but only once a second.
    for timer in list(asyncio.get_running_loop().timers()):
        if isinstance(getattr(timer.handle._callback, "__self__", None), lease_clock.Alarm | Channel):
            timer.end()
    await turns()
