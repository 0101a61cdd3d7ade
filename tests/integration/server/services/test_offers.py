"""New deliveries that are leased in the transaction that creates their event, and those that must wait."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

import pytest

from orbit.protocol.http.tasks import EventType
from orbit.server.records.deliveries import LOCK_SUBSCRIPTION
from orbit.server.services.tasks.cancel import cancel
from orbit.server.wake import subscription_key
from tests.support.platform import handoff
from tests.support.platform.deliveries import Shop, event_text, open_node, words

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform

CONSUMER = "c" * 32


@pytest.fixture
async def platform(platform_dsn: DSN) -> AsyncIterator[Platform]:
    platform = open_node(platform_dsn)
    yield platform
    await platform.pool.close()


@pytest.fixture
async def shop(platform: Platform, platform_dsn: DSN) -> Shop:
    return await Shop.open(platform, platform_dsn)


def waiting(shop: Shop, subscription: str, *, willing: bool = True) -> AbstractAsyncContextManager[handoff.Handed]:
    """Let a consumer's session wait for deliveries, as its WebSocket does."""
    return handoff.waiting(shop.platform, (subscription, CONSUMER), {shop.caller.queue_id}, willing=willing)


async def test_a_waiting_consumer_gets_a_delivery_in_the_transaction_that_creates_it(shop: Shop) -> None:
    subscription = await shop.subscribe(event_type=EventType.CANCELLED)
    other = await shop.subscribe(event_type=EventType.CANCELLED)
    (task,) = await shop.submit()

    with shop.platform.wake.watch(subscription_key(subscription)) as watch:
        async with waiting(shop, subscription) as handed:
            await cancel(shop.platform, shop.caller, task)

    [(delivery, confirmed)] = handed
    assert confirmed
    assert not watch.notified
    ((text,),) = await shop.sql(f"SELECT event FROM events WHERE task_id = '{task}' AND event_type = 'task.cancelled'")
    assert event_text(delivery) == text
    (row,) = await shop.rows(subscription)
    assert (row.state, row.attempts, row.epoch, row.in_window) == ("LEASED", 1, 1, 1)
    assert (delivery.attempt, delivery.attempt_budget) == (1, 10)
    assert (delivery.lease_until - delivery.server_time).total_seconds() == 30
    assert words(await shop.ack(subscription, delivery.proof)) == ["ACKED"]
    assert [one.state for one in await shop.rows(other)] == ["PENDING"]


async def test_a_lease_ends_like_any_other(shop: Shop) -> None:
    subscription = await shop.subscribe(event_type=EventType.CANCELLED)
    (task,) = await shop.submit()
    async with waiting(shop, subscription) as handed:
        await cancel(shop.platform, shop.caller, task)
    [(delivery, _)] = handed

    assert words(await shop.release(subscription, delivery.proof, started=False)) == ["RELEASED"]
    (again,) = await shop.claim(subscription)

    assert (again.attempt, again.proof.epoch) == (1, 2)
    assert words(await shop.ack(subscription, delivery.proof)) == ["REFUSED STALE_EPOCH"]


async def _pause(shop: Shop, subscription: str) -> None:
    await shop.set_enabled(subscription, enabled=False)


async def _fill_the_window(shop: Shop, subscription: str) -> None:
    (task,) = await shop.submit()
    await cancel(shop.platform, shop.caller, task)
    assert len(await shop.claim(subscription)) == 1


@pytest.mark.parametrize("reason", [_pause, _fill_the_window], ids=lambda one: one.__name__)
async def test_a_delivery_waits_if_the_subscription_does_not_allow_it_now(
    shop: Shop, reason: Callable[[Shop, str], Awaitable[None]]
) -> None:
    subscription = await shop.subscribe(window=1, event_type=EventType.CANCELLED)
    await reason(shop, subscription)
    (task,) = await shop.submit()

    with shop.platform.wake.watch(subscription_key(subscription)) as watch:
        async with waiting(shop, subscription) as handed:
            await cancel(shop.platform, shop.caller, task)

    assert not handed
    assert watch.notified
    assert [one.state for one in await shop.rows(subscription)][-1] == "PENDING"


async def test_an_event_does_not_wait_for_a_claim_of_the_subscription(shop: Shop) -> None:
    subscription = await shop.subscribe(event_type=EventType.CANCELLED)
    (task,) = await shop.submit()
    locked, go_on = asyncio.Event(), asyncio.Event()

    async def claim(tx: Transaction) -> None:
        await tx.fetch(LOCK_SUBSCRIPTION, {"subscription_id": subscription})
        locked.set()
        await go_on.wait()

    claiming = asyncio.create_task(shop.platform.pool.run(claim, budget_s=30))
    await locked.wait()
    async with waiting(shop, subscription) as handed:
        await cancel(shop.platform, shop.caller, task)
    go_on.set()
    await claiming

    assert not handed
    assert [one.state for one in await shop.rows(subscription)] == ["PENDING"]


async def test_a_session_without_room_is_not_taken_and_one_for_other_events_gets_nothing(shop: Shop) -> None:
    subscription = await shop.subscribe(event_type=EventType.CANCELLED)
    other = await shop.subscribe(event_type=EventType.FAILED)
    for name, willing in ((subscription, False), (other, True)):
        (task,) = await shop.submit()
        async with waiting(shop, name, willing=willing) as handed:
            await cancel(shop.platform, shop.caller, task)
        assert not handed
    assert [one.state for one in await shop.rows(subscription)] == ["PENDING", "PENDING"]
