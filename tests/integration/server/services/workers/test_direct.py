"""New tasks that are assigned in the transaction that accepts them, and those that must wait."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import pytest

from orbit.protocol.http.tasks import QueueLimits
from orbit.server.services import queues
from orbit.server.wake import queue_key
from tests.support.platform.handoff import idle
from tests.support.platform.workshop import Workshop

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.server.platform import Platform
    from tests.support.platform.workshop import Hand


@pytest.fixture
async def shop(platform: Platform, platform_dsn: DSN) -> Workshop:
    """A queue of this test's own."""
    return await Workshop.open(platform, platform_dsn)


async def test_a_waiting_worker_gets_a_new_task_in_the_transaction_that_accepts_it(shop: Workshop) -> None:
    hand = await shop.hire()

    async with idle(hand) as handed:
        task_id = await shop.submit(payload='{ "n": 1.10 }')

    [(assignment, confirmed)] = handed
    assert confirmed
    task, [attempt] = await shop.task(task_id), await shop.attempts(task_id)
    assert (task["state"], task["version"], task["attempt_count"]) == ("LEASED", 2, 1)
    assert task["created_at"] == task["updated_at"] == attempt["leased_at"]
    events = [(one["event_type"], one["task_version"]) for one in await shop.events(task_id)]
    assert events == [("task.submitted", "1"), ("task.leased", "2")]
    assert bytes(assignment.task.payload) == b'{ "n": 1.10 }'
    # Reading it from the database, as after a reconnect, gives the same.
    [again] = await hand.again()
    assert (again.task, again.attempt) == (assignment.task, assignment.attempt)
    await hand.start(assignment.attempt)


async def test_the_worker_that_has_waited_longest_gets_the_task(shop: Workshop) -> None:
    first, second = await shop.hire(), await shop.hire()

    async with idle(first) as one, idle(second) as other:
        ids = [await shop.submit(), await shop.submit()]

    assert [assignment.task.task_id for assignment, _ in one + other] == ids


async def _older(shop: Workshop, _: Hand) -> None:
    await shop.submit()


async def _older_with_key(shop: Workshop, _: Hand) -> None:
    await shop.submit(concurrency_key="a")


async def _pause(shop: Workshop, _: Hand) -> None:
    await queues.set_paused(shop.platform, shop.caller, shop.queue_id, paused=True)


async def _limit(shop: Workshop, _: Hand) -> None:
    await queues.set_limits(shop.platform, shop.caller, shop.queue_id, QueueLimits(concurrency_limit=5))


async def _no_capacity(_: Workshop, hand: Hand) -> None:
    await hand.announce(0, sequence=2)


async def _drain(_: Workshop, hand: Hand) -> None:
    await hand.announce(4, sequence=2, drain=True)


async def _replace(shop: Workshop, hand: Hand) -> None:
    await shop.hire(hand.hello)


async def _revoke(shop: Workshop, _: Hand) -> None:
    await shop.sql(
        "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE credential_id = :id", id=shop.caller.credential_id
    )


@pytest.mark.parametrize(
    "reason",
    [_older, _older_with_key, _pause, _limit, _no_capacity, _drain, _replace, _revoke],
    ids=lambda one: one.__name__,
)
async def test_a_task_waits_if_the_worker_may_not_get_it_now(
    shop: Workshop, reason: Callable[[Workshop, Hand], Awaitable[None]]
) -> None:
    """The session does not know the reason yet: the transaction must find it."""
    hand = await shop.hire(concurrency_keys=True)
    await reason(shop, hand)

    with shop.platform.wake.watch(queue_key(shop.queue_id)) as watch:
        async with idle(hand) as handed:
            task_id = await shop.submit()

    assert not handed
    assert (await shop.task(task_id))["state"] == "WAITING"
    assert await shop.attempts(task_id) == []
    assert watch.notified


async def test_a_session_that_cannot_do_the_task_is_not_taken(shop: Workshop) -> None:
    hand = await shop.hire()

    async with idle(hand) as handed:
        await shop.submit(handler="other.handler")
        await shop.submit(concurrency_key="a")

    assert not handed


async def test_a_full_worker_and_an_unwilling_one_get_nothing(shop: Workshop) -> None:
    full = await shop.hire(capacity=1)
    await shop.submit()
    await full.take()

    async with idle(await shop.hire(), willing=False) as first, idle(full) as second:
        await shop.submit()

    assert first == second == []
