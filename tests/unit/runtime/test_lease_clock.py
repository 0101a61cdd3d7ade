"""The clock of leases, while the machine runs and after it was suspended."""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace

import pytest

from orbit.runtime import lease_clock
from tests.support.suspension import suspend
from tests.support.timeouts import fast_forward


def test_it_equals_the_monotonic_clock_until_the_machine_is_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    before = time.monotonic()
    assert before <= lease_clock.now() <= time.monotonic()
    assert lease_clock.to_monotonic(before) == lease_clock.from_monotonic(before) == before

    # Both clocks stand still from here on, so that no time passes between two readings.
    monkeypatch.setattr(lease_clock, "time", SimpleNamespace(monotonic=lambda: 7.0))
    monkeypatch.setattr(lease_clock, "_boottime", lambda: 7.0 + lease_clock._APART_S)
    since = lease_clock.monotonic_that_goes_on()
    suspend(monkeypatch, 100)
    assert (lease_clock.now(), lease_clock.from_monotonic(1), lease_clock.to_monotonic(101)) == pytest.approx(
        (107, 101, 1)
    )
    # One that began before has gone on, and one that begins now equals the monotonic clock again.
    assert (since(), lease_clock.monotonic_that_goes_on()()) == pytest.approx((107, 7))


async def test_an_alarm_rings_a_second_after_the_machine_has_woken_up(monkeypatch: pytest.MonkeyPatch) -> None:
    rung = asyncio.Event()
    lease_clock.Alarm(lease_clock.now() + 3_600, rung.set)
    cancelled = lease_clock.Alarm(lease_clock.now() + 3_600, rung.clear)
    cancelled.cancel()
    await asyncio.sleep(0)
    assert not rung.is_set()

    suspend(monkeypatch, 3_600)

    await fast_forward(1)
    assert rung.is_set()


async def test_a_sleep_ends_a_second_after_the_machine_has_woken_up(monkeypatch: pytest.MonkeyPatch) -> None:
    sleeping = asyncio.create_task(lease_clock.sleep(3_600))
    cancelled = asyncio.create_task(lease_clock.sleep(3_600))
    await asyncio.sleep(0)
    cancelled.cancel()

    suspend(monkeypatch, 3_600)

    await fast_forward(1)
    assert sleeping.done()
    await sleeping
    await asyncio.wait([cancelled])


async def test_an_alarm_never_rings_too_early() -> None:
    for after_s in (-1.0, 0.0, 0.003, 0.02):
        rung = asyncio.Event()
        moment = lease_clock.now() + after_s
        lease_clock.Alarm(moment, rung.set)
        await asyncio.wait_for(rung.wait(), 30)
        assert lease_clock.now() >= moment
