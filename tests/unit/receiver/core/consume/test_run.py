"""The running consumer: which subscription it accepts, and how long it drains."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING, Never, cast
from unittest.mock import AsyncMock

import pytest

from orbit.protocol.http.tasks import EventType, Subscription
from orbit.runtime.shutdown import Shutdown
from receiver.core.consume.run import CLOSE_S, SubscriptionRefused, _run
from receiver.core.consume.subscription import check_subscription
from tests.support.wire.events import QUEUE

if TYPE_CHECKING:
    from orbit.sdk import EventConsumer


def a_subscription(*types: EventType, queue_id: str = QUEUE) -> Subscription:
    time_text = "2026-01-31T08:15:30Z"
    return Subscription(
        subscription_id="b" * 32,
        queue_id=queue_id,
        event_types=list(types),
        enabled=True,
        window=64,
        attempt_budget=10,
        created_at=time_text,
        updated_at=time_text,
    )


class Stopped:
    """A consumer that runs until it is stopped, and notes how long it was given."""

    def __init__(self) -> None:
        self.limits: list[float] = []
        self._over = asyncio.Event()

    async def run(self) -> None:
        await self._over.wait()

    async def stop(self, drain_s: float) -> None:
        self.limits.append(drain_s)
        self._over.set()


async def test_a_signal_gives_the_handlers_ten_seconds_less_what_closing_takes() -> None:
    """At most 10 s from the first signal to the end of the process."""
    consumer, shutdown = Stopped(), Shutdown()
    shutdown.request(signal.SIGTERM)

    async def watch() -> Never:
        await asyncio.Event().wait()
        raise AssertionError

    async with asyncio.timeout(10):
        await _run(cast("EventConsumer", consumer), AsyncMock(loops=lambda: [watch()]), shutdown)

    assert consumer.limits == [10.0 - CLOSE_S]
    assert 0 < CLOSE_S <= 2


def test_a_subscription_to_results_of_the_configured_queue_is_accepted() -> None:
    check_subscription(
        a_subscription(EventType.SUCCEEDED, EventType.FAILED, EventType.CANCELLED, EventType.NEEDS_REVIEW),
        queue_id=QUEUE,
    )


@pytest.mark.parametrize("other", [EventType.SUBMITTED, EventType.LEASED, EventType.STARTED, EventType.REQUEUED])
def test_a_subscription_with_any_other_event_is_refused(other: EventType) -> None:
    with pytest.raises(SubscriptionRefused, match=f"has {other}; the receiver only takes results"):
        check_subscription(a_subscription(EventType.CANCELLED, other), queue_id=QUEUE)


def test_a_subscription_of_another_queue_is_refused() -> None:
    with pytest.raises(SubscriptionRefused, match=f"is for queue {'f' * 32}, but the configured queue is {QUEUE}"):
        check_subscription(a_subscription(EventType.CANCELLED, queue_id="f" * 32), queue_id=QUEUE)


@pytest.mark.parametrize(("signals", "finishes"), [(1, True), (2, False)])
async def test_only_a_drain_lets_the_services_finish(signals: int, finishes: bool) -> None:
    services, shutdown = AsyncMock(loops=list), Shutdown()
    for event in (shutdown.drain, shutdown.hard)[:signals]:
        event.set()
    await asyncio.wait_for(_run(cast("EventConsumer", Stopped()), services, shutdown), 10)
    assert services.finish.called is finishes
