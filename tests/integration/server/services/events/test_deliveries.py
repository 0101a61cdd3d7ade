"""Deliveries on a real database: leased, acknowledged, released, swept, granted."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, TypeVar

import pytest

from orbit.mysql.errors import CommitUnconfirmed
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.events.frames import Held
from orbit.protocol.events.leases import SetAck
from orbit.protocol.http.tasks import DeliveryState, GrantAttempts
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.limits import Limits
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.run.sweep import Sweeper
from orbit.server.services.events import administration, deliveries
from orbit.server.wake import subscription_key
from tests.support.database.lanes import closing
from tests.support.platform.deliveries import BUDGET_S, Row, Shop, event_text, open_node, proofs, words
from tests.support.platform.layout import in_layout
from tests.support.platform.nodes import PATIENT
from tests.support.platform.rows import statement_counts, waiting_for_lock

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.verdicts import Verdict
    from orbit.sandbox import MySQLServer
    from orbit.server.platform import Platform

pytestmark = pytest.mark.oceanbase

T = TypeVar("T")


@pytest.fixture(autouse=True)
def _no_earlier_leases(platform_dsn):
    """They would end during a later test, whose sweeper would count them."""
    with admin_cursor(platform_dsn) as cursor:
        cursor.execute(
            in_layout("UPDATE deliveries SET lease_until = UTC_TIMESTAMP() + INTERVAL 1 DAY WHERE state = 'LEASED'")
        )


@pytest.fixture
async def platform(platform_dsn: DSN) -> AsyncIterator[Platform]:
    platform = open_node(platform_dsn, limits=Limits(transaction_s=60), times=PATIENT)
    yield platform
    await platform.pool.close()


@pytest.fixture
async def shop(platform: Platform, platform_dsn: DSN, request: pytest.FixtureRequest) -> Shop:
    return replace(await Shop.open(platform, platform_dsn), remembers=getattr(request, "param", False))


both_sessions = pytest.mark.parametrize("shop", [True, False], ids=["same session", "later session"], indirect=True)
"""An acknowledgement takes a shorter way in the session that has claimed the delivery."""


async def states(shop: Shop, subscription: str) -> list[tuple[str, int, int]]:
    """State, attempts and epoch of each delivery, oldest first."""
    return [(row.state, row.attempts, row.epoch) for row in await shop.rows(subscription)]


async def test_a_claim_leases_the_oldest_with_their_frozen_events(shop: Shop) -> None:
    subscription = await shop.subscribe()
    tasks = await shop.submit(3)

    leased = await shop.claim(subscription, room=2)

    events = [json.loads(event_text(one)) for one in leased]
    assert [event["task_id"] for event in events] == tasks[:2]
    assert {event["event_type"] for event in events} == {"task.submitted"}
    stored = dict(await shop.sql(f"SELECT task_id, event FROM events WHERE queue_id = '{shop.caller.queue_id}'"))
    assert [event_text(one) for one in leased] == [stored[task_id] for task_id in tasks[:2]]
    assert [(one.attempt, one.attempt_budget, one.proof.epoch) for one in leased] == [(1, 10, 1), (1, 10, 1)]
    assert await states(shop, subscription) == [("LEASED", 1, 1), ("LEASED", 1, 1), ("PENDING", 0, 0)]


@both_sessions
async def test_a_lease_lasts_thirty_seconds_by_the_databases_clock_and_its_secret_is_not_kept(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit(2)

    one, two = await shop.claim(subscription)

    assert timedelta(seconds=29) < one.lease_until - one.server_time <= timedelta(seconds=30)
    kept = await shop.sql(
        "SELECT lease_secret_sha256, TIMESTAMPDIFF(MICROSECOND, updated_at, lease_until) FROM deliveries "
        f"WHERE subscription_id = '{subscription}' ORDER BY delivery_no"
    )
    assert kept == [
        (one.proof.lease_secret.digest(), 30_000_000),
        (two.proof.lease_secret.digest(), 30_000_000),
    ]
    await shop.submit(1)
    (later,) = await shop.claim(subscription)
    assert one.proof.lease_secret == two.proof.lease_secret != later.proof.lease_secret
    borrowed = replace(later.proof, lease_secret=one.proof.lease_secret)
    assert words(await shop.ack(subscription, one.proof, borrowed)) == ["ACKED", "REFUSED INVALID_PROOF"]


async def test_a_claim_is_bounded_by_the_batch(platform_dsn: DSN) -> None:
    platform = open_node(platform_dsn, limits=Limits(delivery_batch=3))
    try:
        shop = await Shop.open(platform, platform_dsn)
        subscription = await shop.subscribe()
        await shop.submit(5)

        assert len(await shop.claim(subscription, room=100)) == 3
        assert len(await shop.claim(subscription, room=100)) == 2
        assert await shop.claim(subscription, room=0) == []
    finally:
        await platform.pool.close()


@pytest.mark.parametrize("over", [False, True])
@both_sessions
async def test_of_two_releases_that_contradict_each_other_the_first_stands(shop: Shop, over: bool) -> None:
    """Also when its last attempt has expired meanwhile: it is not delivered again without a grant."""
    subscription = await shop.subscribe(budget=1)
    await shop.submit(2)
    begun, untouched = [one.proof for one in await shop.claim(subscription)]
    await shop.release(subscription, begun, started=True)
    await shop.release(subscription, untouched, started=False)
    if over:
        await shop.end_leases(subscription)
        await Sweeper(shop.platform).sweep_once()

    assert words(await shop.release(subscription, begun, started=False)) == ["REFUSED STATE_CONFLICT"]
    assert words(await shop.release(subscription, untouched, started=True)) == ["REFUSED STATE_CONFLICT"]

    assert await states(shop, subscription) == [("EXPIRED" if over else "LEASED", 1, 1), ("PENDING", 0, 1)]
    # The same word again is the same verdict; the next lease starts anew; and work that was done after all counts.
    assert words(await shop.release(subscription, begun, started=True)) == ["RELEASED"]
    (again,) = await shop.claim(subscription)
    assert words(await shop.release(subscription, again.proof, started=False)) == ["RELEASED"]
    assert words(await shop.ack(subscription, begun)) == ["ACKED"]


@both_sessions
async def test_a_consumer_that_comes_back_loses_no_attempt_on_what_never_reached_it(shop: Shop) -> None:
    subscription, other = await shop.subscribe(budget=1), await shop.subscribe()
    await shop.submit(6)
    held, lapsed, begun, lost, done = await shop.claim(subscription, room=5, consumer_id="c" * 32)
    await shop.claim(subscription, room=1, consumer_id="d" * 32)
    await shop.claim(other, room=1, consumer_id="c" * 32)
    await shop.release(subscription, begun.proof, started=True)
    await shop.ack(subscription, done.proof)
    await shop.change(
        "UPDATE deliveries SET lease_until = UTC_TIMESTAMP(6) - INTERVAL 1 SECOND"
        f" WHERE delivery_id = '{lapsed.proof.delivery_id}'"
    )
    await Sweeper(shop.platform).sweep_once()
    names = [Held(delivery_id=held.proof.delivery_id, epoch=held.proof.epoch)]

    async def back() -> int:
        return await deliveries.take_back(shop.platform, subscription, "c" * 32, names)

    assert (await back(), await back()) == (2, 0)

    assert await states(shop, subscription) == [
        ("LEASED", 1, 1),
        ("PENDING", 0, 1),
        ("LEASED", 1, 1),
        ("PENDING", 0, 1),
        ("ACKED", 1, 1),
        ("LEASED", 1, 1),
    ]
    assert (await states(shop, other))[0] == ("LEASED", 1, 1)
    again = await shop.claim(subscription)
    assert [one.proof.delivery_id for one in again] == [lapsed.proof.delivery_id, lost.proof.delivery_id]
    assert [one.attempt for one in again] == [1, 1]
    # It has a newer lease of this one than it says that it holds.
    names.append(Held(delivery_id=lost.proof.delivery_id, epoch=1))
    assert await back() == 2


@both_sessions
async def test_an_acknowledged_delivery_is_over_and_its_receipt_stays_the_same(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit()
    (leased,) = await shop.claim(subscription)

    first = await shop.ack(subscription, leased.proof)
    again = await shop.ack(subscription, leased.proof)

    assert words(first) == ["ACKED"]
    assert again == first
    ((acked_at,),) = await shop.sql(f"SELECT acked_at FROM deliveries WHERE subscription_id = '{subscription}'")
    assert first[0].acked_at is not None
    assert first[0].acked_at.replace(tzinfo=None) == acked_at
    assert await states(shop, subscription) == [("ACKED", 1, 1)]
    assert await shop.claim(subscription) == []


@both_sessions
async def test_window_one_and_budget_two_end_in_expired_the_next_is_withheld_until_a_grant(shop: Shop) -> None:
    subscription = await shop.subscribe(window=1, budget=2)
    await shop.submit(2)
    sweeper = Sweeper(shop.platform)

    for attempt in (1, 2):
        (leased,) = await shop.claim(subscription)
        assert (leased.attempt, leased.attempt_budget, leased.proof.epoch) == (attempt, 2, attempt)
        # The handler fails: no ACK, the lease runs out.
        await shop.release(subscription, leased.proof, started=True)
        assert await shop.claim(subscription) == []
        await shop.end_leases(subscription)
        assert await sweeper.sweep_once() == 1

    assert await states(shop, subscription) == [("EXPIRED", 2, 2), ("PENDING", 0, 0)]
    assert await shop.claim(subscription) == []

    expired = (await shop.rows(subscription))[0].delivery_id
    granted = await administration.grant(shop.platform, shop.caller, new_id(), expired, GrantAttempts(attempts=1))
    assert (granted.state, granted.attempts, granted.attempt_budget) == ("PENDING", 2, 3)

    (leased,) = await shop.claim(subscription)
    assert (leased.proof.delivery_id, leased.attempt, leased.proof.epoch) == (expired, 3, 3)
    assert words(await shop.ack(subscription, leased.proof)) == ["ACKED"]
    (following,) = await shop.claim(subscription)
    assert following.proof.delivery_id != expired
    assert await states(shop, subscription) == [("ACKED", 3, 3), ("LEASED", 1, 1)]


async def test_a_delivery_that_was_tried_keeps_its_place_in_the_window(shop: Shop) -> None:
    subscription = await shop.subscribe(window=2)
    await shop.submit(4)
    first = await shop.claim(subscription)
    assert len(first) == 2
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    assert [row.in_window for row in await shop.rows(subscription)] == [1, 1, 0, 0]

    again = await shop.claim(subscription)

    assert [one.proof.delivery_id for one in again] == [one.proof.delivery_id for one in first]
    assert [(one.attempt, one.proof.epoch) for one in again] == [(2, 2), (2, 2)]


@both_sessions
async def test_a_consumer_gets_one_at_a_time_of_those_that_were_lost_twice(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit(4)

    async def disappear() -> None:
        await shop.end_leases(subscription)
        await Sweeper(shop.platform).sweep_once()

    # All of them are shared twice. The handler of the last one fails the second time, which is a report.
    await shop.claim(subscription)
    await disappear()
    *_, failed = await shop.claim(subscription)
    await shop.release(subscription, failed.proof, started=True)
    await disappear()

    oldest, again = await shop.claim(subscription)
    assert (oldest.attempt, again.proof.delivery_id) == (3, failed.proof.delivery_id)
    await shop.ack(subscription, again.proof)
    assert await shop.claim(subscription) == []
    # Another consumer gets another one.
    (second,) = await shop.claim(subscription, consumer_id="d" * 32)
    await disappear()

    # The next is the one that has lost the fewest attempts, and then the oldest.
    (third,) = await shop.claim(subscription)
    assert third.attempt == 3
    assert third.proof.delivery_id not in {oldest.proof.delivery_id, second.proof.delivery_id}
    await shop.ack(subscription, third.proof)
    (fourth,) = await shop.claim(subscription)
    assert (fourth.attempt, fourth.proof.delivery_id) == (4, oldest.proof.delivery_id)
    # The failure of a handler is a report too: the consumer is alive, and can get the next.
    await shop.release(subscription, fourth.proof, started=True)
    assert [one.proof.delivery_id for one in await shop.claim(subscription)] == [second.proof.delivery_id]


async def test_the_last_attempt_of_a_small_budget_is_not_shared(shop: Shop) -> None:
    subscription = await shop.subscribe(budget=2)
    await shop.submit(3)
    assert len(await shop.claim(subscription)) == 3
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    assert len(await shop.claim(subscription)) == 1


@both_sessions
async def test_a_place_in_the_window_that_an_ack_frees_goes_to_the_next(shop: Shop) -> None:
    subscription = await shop.subscribe(window=2)
    await shop.submit(3)
    one, _ = await shop.claim(subscription)
    assert await shop.claim(subscription) == []

    await shop.ack(subscription, one.proof)

    assert len(await shop.claim(subscription)) == 1


@both_sessions
async def test_a_late_ack_of_the_newest_epoch_counts_before_and_after_the_sweep(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit(2)
    before, after = await shop.claim(subscription)
    await shop.end_leases(subscription)

    assert words(await shop.ack(subscription, before.proof)) == ["ACKED"]
    await Sweeper(shop.platform).sweep_once()
    assert await states(shop, subscription) == [("ACKED", 1, 1), ("PENDING", 1, 1)]
    assert words(await shop.ack(subscription, after.proof)) == ["ACKED"]

    assert await states(shop, subscription) == [("ACKED", 1, 1), ("ACKED", 1, 1)]
    assert await shop.claim(subscription) == []


@both_sessions
async def test_a_late_ack_counts_for_an_expired_delivery_and_frees_its_place(shop: Shop) -> None:
    subscription = await shop.subscribe(window=1, budget=1)
    await shop.submit(2)
    (leased,) = await shop.claim(subscription)
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    assert (await states(shop, subscription))[0] == ("EXPIRED", 1, 1)

    assert words(await shop.ack(subscription, leased.proof)) == ["ACKED"]

    assert len(await shop.claim(subscription)) == 1


@both_sessions
async def test_an_ack_of_an_older_epoch_does_not_count(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit()
    (old,) = await shop.claim(subscription)
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    (new,) = await shop.claim(subscription)

    assert words(await shop.ack(subscription, old.proof)) == ["REFUSED STALE_EPOCH"]
    assert await states(shop, subscription) == [("LEASED", 2, 2)]
    assert words(await shop.ack(subscription, new.proof)) == ["ACKED"]
    assert words(await shop.ack(subscription, old.proof)) == ["REFUSED STALE_EPOCH"]


class Deaf(LanePool):
    """A pool that never gets the answer to a COMMIT. With `commits` false, the server has not got the COMMIT either."""

    commits = True

    async def run(self, work: Callable[[Transaction], Awaitable[T]], *, budget_s: float) -> T:
        async def lost(tx: Transaction) -> T:
            await work(tx)
            raise ConnectionResetError

        if self.commits:
            await super().run(work, budget_s=budget_s)
        else:
            with suppress(ConnectionResetError):
                await super().run(lost, budget_s=budget_s)
        self.run = super().run  # type: ignore[method-assign]  # - only the first time
        raise CommitUnconfirmed(2013, 0)


@pytest.mark.parametrize("commits", [True, False])
@both_sessions
async def test_a_claim_whose_commit_got_no_answer_loses_neither_time_nor_attempts(
    shop: Shop, platform_dsn: DSN, commits: bool
) -> None:
    subscription = await shop.subscribe()
    await shop.submit(2)
    pool = Deaf(platform_dsn, 1, name="deaf")
    pool.commits = commits
    async with closing(pool):
        deaf = shop.through(replace(shop.platform, pool=pool))
        leased = await deaf.claim(subscription)
        assert [one.attempt for one in leased] == ([1, 1] if commits else [])
        leased = leased or await deaf.claim(subscription)
        assert [one.attempt for one in leased] == [1, 1]
        assert words(await deaf.ack(subscription, *proofs(leased))) == ["ACKED", "ACKED"]


@both_sessions
async def test_an_ack_counts_only_for_its_own_delivery_after_the_database_has_lost_it(shop: Shop) -> None:
    """After a failover or a restore that has lost the last changes, MySQL gives the same number to another delivery."""
    subscription = await shop.subscribe()
    await shop.submit()
    (lost,) = await shop.claim(subscription)
    another = new_id()
    await shop.change(
        f"UPDATE deliveries SET delivery_id = '{another}', event_id = '{new_id()}',"
        f" lease_secret_sha256 = '{Secret.new().digest()}' WHERE delivery_id = '{lost.proof.delivery_id}'"
    )

    assert words(await shop.ack(subscription, lost.proof)) == ["REFUSED NOT_FOUND"]
    assert [(row.delivery_id, row.state) for row in await shop.rows(subscription)] == [(another, "LEASED")]


@both_sessions
async def test_an_ack_waits_for_whoever_is_changing_the_delivery_and_judges_what_is_true_then(
    shop: Shop, mysql: MySQLServer, platform_dsn: DSN
) -> None:
    subscription = await shop.subscribe()
    await shop.submit()
    (old,) = proofs(await shop.claim(subscription))

    async def give_to_somebody_else(tx: Transaction) -> asyncio.Task[list[Verdict]]:
        await tx.execute(
            Statement(
                in_layout(
                    "UPDATE deliveries SET epoch = 2, attempts = 2, lease_secret_sha256 = REPEAT('0', 64)"
                    f" WHERE delivery_id = '{old.delivery_id}'"
                )
            )
        )
        acking = asyncio.create_task(shop.ack(subscription, old))
        await waiting_for_lock(mysql, platform_dsn, "deliveries")
        return acking

    acking = await shop.platform.pool.run(give_to_somebody_else, budget_s=BUDGET_S)

    assert words(await acking) == ["REFUSED STALE_EPOCH"]
    assert await states(shop, subscription) == [("LEASED", 2, 2)]


@both_sessions
async def test_one_bad_proof_in_a_list_does_not_spoil_its_neighbours(shop: Shop) -> None:
    subscription, other = await shop.subscribe(), await shop.subscribe()
    await shop.submit(3)
    leased = proofs(await shop.claim(subscription))
    (foreign, *_) = proofs(await shop.claim(other))
    guessed = type(leased[1])(delivery_id=leased[1].delivery_id, epoch=1, lease_secret=Secret.new())
    unknown = type(leased[1])(delivery_id=new_id(), epoch=1, lease_secret=Secret.new())

    verdicts = await shop.ack(subscription, leased[2], foreign, guessed, unknown, leased[0], leased[2])

    assert words(verdicts) == [
        "ACKED",
        "REFUSED NOT_FOUND",
        "REFUSED INVALID_PROOF",
        "REFUSED NOT_FOUND",
        "ACKED",
        "ACKED",
    ]
    assert verdicts[0] == verdicts[5]
    assert [state for state, *_ in await states(shop, subscription)] == ["ACKED", "LEASED", "ACKED"]
    assert [state for state, *_ in await states(shop, other)] == ["LEASED", "LEASED", "LEASED"]


@both_sessions
async def test_release_of_what_was_not_started_returns_the_attempt_once_and_leaves_the_window(shop: Shop) -> None:
    subscription = await shop.subscribe(window=1)
    await shop.submit(2)
    (leased,) = await shop.claim(subscription)

    with shop.platform.wake.watch(subscription_key(subscription)) as watch:
        assert words(await shop.release(subscription, leased.proof, started=False)) == ["RELEASED"]
        assert await watch.wait(0) is True
    assert words(await shop.release(subscription, leased.proof, started=False)) == ["RELEASED"]

    assert (await shop.rows(subscription))[0] == Row(leased.proof.delivery_id, "PENDING", 0, 10, 1, 0)
    assert words(await shop.ack(subscription, leased.proof)) == ["REFUSED STATE_CONFLICT"]
    (again,) = await shop.claim(subscription)
    assert (again.proof.delivery_id, again.attempt, again.proof.epoch) == (leased.proof.delivery_id, 1, 2)


async def test_release_of_what_was_started_keeps_the_attempt_spent_and_the_lease_running(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit()
    (leased,) = await shop.claim(subscription)

    assert words(await shop.release(subscription, leased.proof, started=True)) == ["RELEASED"]

    assert await states(shop, subscription) == [("LEASED", 1, 1)]
    assert await shop.claim(subscription) == []
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    assert [one.attempt for one in await shop.claim(subscription)] == [2]


async def test_release_after_the_last_lease_ran_out_takes_the_delivery_back_from_expired(shop: Shop) -> None:
    subscription = await shop.subscribe(budget=1)
    await shop.submit()
    (leased,) = await shop.claim(subscription)
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    assert await states(shop, subscription) == [("EXPIRED", 1, 1)]

    assert words(await shop.release(subscription, leased.proof, started=False)) == ["RELEASED"]

    assert await states(shop, subscription) == [("PENDING", 0, 1)]


@both_sessions
async def test_a_paused_subscription_collects_and_gives_nothing_out_until_it_is_resumed(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit()
    (before,) = await shop.claim(subscription)
    await shop.set_enabled(subscription, False)
    await shop.submit(2)

    assert await shop.claim(subscription) == []
    assert [state for state, *_ in await states(shop, subscription)] == ["LEASED", "PENDING", "PENDING"]
    # What is out may still be acknowledged.
    assert words(await shop.ack(subscription, before.proof)) == ["ACKED"]

    await shop.set_enabled(subscription, True)
    assert len(await shop.claim(subscription)) == 2


@pytest.mark.not_on_oceanbase
async def test_a_full_batch_takes_eight_statements(platform: Platform, platform_dsn: DSN, mysql: MySQLServer) -> None:
    """The most that an event from a backlog may cost is half a statement, on both sides together."""
    shop = replace(await Shop.open(platform, platform_dsn), remembers=True)
    subscription = await shop.subscribe()
    await shop.submit(64)
    before = await statement_counts(mysql, platform_dsn)

    ack = SetAck(tuple(proofs(await shop.claim(subscription))))
    answer = await deliveries.acknowledge_sets(platform, subscription, ack, shop.given)

    assert (len(ack.deliveries), answer.refused) == (64, ())
    used = await statement_counts(mysql, platform_dsn) - before
    assert used == {"select": 4, "update": 2, "commit": 2}


@both_sessions
async def test_one_lost_lease_in_a_batch_changes_nothing_for_the_others(shop: Shop) -> None:
    subscription = await shop.subscribe()
    await shop.submit(3)
    one, lost, other = proofs(await shop.claim(subscription))
    await shop.release(subscription, lost, started=False)
    (again,) = proofs(await shop.claim(subscription))

    verdicts = await shop.ack(subscription, one, lost, other)

    assert words(verdicts) == ["ACKED", "REFUSED STALE_EPOCH", "ACKED"]
    assert words(await shop.ack(subscription, other, again, one)) == ["ACKED"] * 3


async def test_a_subscription_that_does_not_exist_has_nothing_to_claim(shop: Shop) -> None:
    assert await shop.claim(new_id()) == []


async def test_the_sweeper_takes_all_that_is_over_in_batches_and_wakes_their_subscriptions(platform_dsn: DSN) -> None:
    platform = open_node(platform_dsn, limits=Limits(delivery_batch=2))
    try:
        shop = await Shop.open(platform, platform_dsn)
        over, running = await shop.subscribe(), await shop.subscribe(budget=1)
        await shop.submit(5)
        while await shop.claim(over):
            pass
        await shop.claim(running)
        await shop.end_leases(over)

        with (
            platform.wake.watch(subscription_key(over)) as woken,
            platform.wake.watch(subscription_key(running)) as not_woken,
        ):
            assert await Sweeper(platform).sweep_once() == 5
            assert await woken.wait(0) is True
            assert await not_woken.wait(0) is False
        assert [state for state, *_ in await states(shop, over)] == ["PENDING"] * 5
        assert [state for state, *_ in await states(shop, running)] == ["LEASED", "LEASED", *["PENDING"] * 3]
        assert await Sweeper(platform).sweep_once() == 0
    finally:
        await platform.pool.close()


async def test_a_grant_counts_once_for_its_key_and_conflicts_with_other_content(shop: Shop) -> None:
    subscription = await shop.subscribe(budget=1)
    await shop.submit()
    await shop.claim(subscription)
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    (row,) = await shop.rows(subscription)
    key = new_id()

    with shop.platform.wake.watch(subscription_key(subscription)) as watch:
        granted = await administration.grant(
            shop.platform, shop.caller, key, row.delivery_id, GrantAttempts(attempts=3)
        )
        assert await watch.wait(0) is True
    again = await administration.grant(shop.platform, shop.caller, key, row.delivery_id, GrantAttempts(attempts=3))
    assert (granted.state, granted.attempt_budget) == ("PENDING", 4)
    assert again == granted
    with pytest.raises(ApiError) as conflict:
        await administration.grant(shop.platform, shop.caller, key, row.delivery_id, GrantAttempts(attempts=4))

    assert conflict.value.code is ErrorCode.IDEMPOTENCY_CONFLICT
    assert (await shop.rows(subscription))[0].attempt_budget == 4


@both_sessions
async def test_a_grant_to_an_acknowledged_delivery_is_refused_and_leaves_its_key_unused(shop: Shop) -> None:
    subscription, key = await shop.subscribe(), new_id()
    await shop.submit(2)
    done, leased = proofs(await shop.claim(subscription))
    await shop.ack(subscription, done)

    with pytest.raises(ApiError) as refused:
        await administration.grant(shop.platform, shop.caller, key, done.delivery_id, GrantAttempts(attempts=1))
    assert refused.value.code is ErrorCode.STATE_CONFLICT

    granted = await administration.grant(shop.platform, shop.caller, key, leased.delivery_id, GrantAttempts(attempts=1))
    assert (granted.state, granted.attempt_budget) == ("LEASED", 11)


async def test_deliveries_of_another_application_do_not_exist(shop: Shop, platform_dsn: DSN) -> None:
    stranger = await Shop.open(shop.platform, platform_dsn)
    subscription = await shop.subscribe()
    await shop.submit()
    (row,) = await shop.rows(subscription)

    with pytest.raises(ApiError) as grant:
        await administration.grant(shop.platform, stranger.caller, new_id(), row.delivery_id, GrantAttempts(attempts=1))
    with pytest.raises(ApiError) as listing:
        await administration.list_page(shop.platform, stranger.caller, subscription, None, 10)

    assert (grant.value.code, listing.value.code) == (ErrorCode.NOT_FOUND, ErrorCode.NOT_FOUND)
    assert (await shop.rows(subscription))[0].attempt_budget == 10


@both_sessions
async def test_pages_list_deliveries_of_every_state_in_order_and_once(shop: Shop) -> None:
    subscription = await shop.subscribe(budget=1)
    await shop.submit(7)
    one, two, *_ = proofs(await shop.claim(subscription, room=3))
    await shop.ack(subscription, two)
    await shop.release(subscription, one, started=False)
    await shop.end_leases(subscription)
    await Sweeper(shop.platform).sweep_once()
    await shop.claim(subscription, room=1)
    rows = await shop.rows(subscription)
    assert [row.state for row in rows] == ["LEASED", "ACKED", "EXPIRED", "PENDING", "PENDING", "PENDING", "PENDING"]

    listed = []
    after = None
    for expected in (3, 3, 1):
        page = await administration.list_page(shop.platform, shop.caller, subscription, after, 3)
        assert len(page.deliveries) == expected
        listed += page.deliveries
        after = page.next if isinstance(page.next, str) else None

    assert after is None
    assert [(one.delivery_id, one.state.value) for one in listed] == [(row.delivery_id, row.state) for row in rows]
    leased, acked, expired, untouched, *_ = listed
    assert isinstance(leased.lease_until, str)
    assert isinstance(acked.acked_at, str)
    assert not isinstance(expired.lease_until, str)
    assert not isinstance(untouched.epoch, str)
    assert leased.epoch == "2"

    for state in DeliveryState:
        page = await administration.list_page(shop.platform, shop.caller, subscription, None, 10, state=state)
        assert page.deliveries == [one for one in listed if one.state is state]
    page = await administration.list_page(
        shop.platform, shop.caller, subscription, acked.delivery_id, 2, state=DeliveryState.PENDING
    )
    assert (page.deliveries, page.next) == (listed[3:5], listed[4].delivery_id)
