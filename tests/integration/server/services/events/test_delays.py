"""Deliveries that were released with a delay, on a real database."""

import pytest
from msgspec import UNSET

from orbit.mysql.statement import Statement
from orbit.protocol.errors import ApiError
from orbit.protocol.events.delays import Delay
from orbit.protocol.http.acknowledged import MAX_OPEN, Checkpoint
from orbit.protocol.http.failures import RetryFailures
from orbit.protocol.http.tasks import GrantAttempts
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.decide.claim import RetryRoom
from orbit.server.records import failures as failures_sql
from orbit.server.records.depths import read_depths
from orbit.server.run.sweep import Sweeper
from orbit.server.services.events import acknowledged, administration, deliveries, failures
from tests.support.database.lanes import closing, undone
from tests.support.platform.deliveries import BUDGET_S, Shop, event_text, open_node, proofs, words
from tests.support.platform.nodes import PATIENT

pytestmark = pytest.mark.oceanbase

HOUR_MS = 3_600_000
LATER = Delay(HOUR_MS, "broken")
CONSUMER = "c" * 32


@pytest.fixture
async def shop(platform_dsn):
    """One lane for transactions, so that the counters of its session show all that a claim reads."""
    platform = open_node(platform_dsn, lanes=1, limits=Limits(transaction_s=60), times=PATIENT)
    async with closing(platform.pool):
        yield await Shop.open(platform, platform_dsn)


async def states(shop, subscription):
    return [(row.state, row.attempts) for row in await shop.rows(subscription)]


async def end_delays(shop, subscription):
    await shop.change(
        "UPDATE deliveries SET lease_until = UTC_TIMESTAMP(6) - INTERVAL 1 SECOND"
        f" WHERE subscription_id = '{subscription}' AND state = 'LEASED' AND spent > 1"
    )
    await Sweeper(shop.platform).sweep_once()


async def fail(shop, subscription, count, delay=LATER, *, started=True):
    """Create deliveries and release them with a delay. Return their proofs."""
    await shop.submit(count)
    leased = proofs(await shop.claim(subscription))
    assert words(await shop.release(subscription, *leased, started=started, delay=delay)) == ["RELEASED"] * count
    return leased


async def insert(shop, subscription, count, state, *, spent=0, attempts=1):
    """Insert deliveries from an hour ago, without events. A LEASED one is due in an hour."""
    await shop.change(
        "INSERT INTO deliveries (delivery_id, subscription_id, event_id, state, attempts, attempt_budget, epoch, spent,"
        " cause, lease_until, created_at, updated_at)"
        " WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)"
        f" SELECT REPLACE(UUID(), '-', ''), '{subscription}', REPLACE(UUID(), '-', ''), '{state}', {attempts}, 10, 1,"
        f" {spent}, IF({spent} > 1, 'broken', NULL), UTC_TIMESTAMP(6) + INTERVAL 1 HOUR,"
        f" UTC_TIMESTAMP(6) - INTERVAL 1 HOUR, UTC_TIMESTAMP(6) FROM n CROSS JOIN n AS m LIMIT {count}"
    )


async def causes(shop, subscription):
    found = await failures.count(shop.platform, shop.caller, subscription)
    return [(one.cause, one.waiting, one.expired) for one in found.causes]


async def retry(shop, subscription, cause=UNSET):
    return (await failures.retry(shop.platform, shop.caller, subscription, RetryFailures(cause=cause))).retried


@pytest.mark.parametrize(("started", "used"), [(True, 1), (False, 0)])
async def test_a_delayed_delivery_frees_its_place_and_comes_again(shop, started, used):
    subscription = await shop.subscribe(window=1)
    (first,) = await fail(shop, subscription, 1, started=started)
    await shop.submit()
    assert await deliveries.take_back(shop.platform, subscription, CONSUMER, []) == 0
    (other,) = proofs(await shop.claim(subscription))
    assert await states(shop, subscription) == [("LEASED", used), ("LEASED", 1)]

    await end_delays(shop, subscription)
    assert await shop.claim(subscription) == [], "a retry needs a place again"
    await shop.ack(subscription, other)
    (again,) = await shop.claim(subscription)
    assert (again.proof.delivery_id, again.proof.epoch, again.attempt) == (first.delivery_id, 2, used + 1)


@pytest.mark.parametrize("started", [True, False])
async def test_a_repeated_release_changes_nothing_and_a_late_ack_counts(shop, started):
    subscription = await shop.subscribe()
    (proof,) = await fail(shop, subscription, 1, started=started)
    whole = f"SELECT * FROM deliveries WHERE subscription_id = '{subscription}'"
    for _ in ("while it is delayed", "after it was made due"):
        before = await shop.sql(whole)
        assert words(await shop.release(subscription, proof, started=started, delay=Delay(1, "x"))) == ["RELEASED"]
        assert await shop.sql(whole) == before
        await retry(shop, subscription)
    assert await states(shop, subscription) == [("PENDING", 0)]
    assert words(await shop.ack(subscription, proof)) == ["ACKED"]


async def test_the_last_attempt_expires_at_once_and_keeps_its_place_until_a_grant(shop):
    subscription = await shop.subscribe(window=1, budget=1)
    (proof,) = await fail(shop, subscription, 1)
    await shop.submit()
    assert await shop.claim(subscription) == []
    assert await retry(shop, subscription) == 0
    assert await causes(shop, subscription) == [("broken", 0, 1)]

    await administration.grant(shop.platform, shop.caller, new_id(), proof.delivery_id, GrantAttempts(attempts=1))
    await shop.ack(subscription, *proofs(await shop.claim(subscription)))
    assert [(one.proof.delivery_id, one.attempt) for one in await shop.claim(subscription)] == [(proof.delivery_id, 2)]


@pytest.mark.parametrize("started", [True, False])
async def test_retries_come_after_new_deliveries_and_take_half_of_the_window(shop, started):
    subscription = await shop.subscribe(window=8)
    await fail(shop, subscription, 6, started=started)
    await end_delays(shop, subscription)
    await shop.submit()
    first = await deliveries.claim(shop.platform, subscription, CONSUMER, 100)
    assert ([one.proof.epoch for one in first.deliveries], first.more, first.window_left) == ([1, 2, 2, 2], True, 4)
    assert await shop.claim(subscription) == []

    # Retries that are given back, as in a pause, do not become ordinary deliveries.
    await shop.release(subscription, *proofs(first.deliveries[1:]), started=False)
    await shop.submit(7)
    assert [one.proof.epoch for one in await shop.claim(subscription)] == [1] * 7


async def test_retries_keep_to_the_room_of_the_consumer(shop):
    subscription = await shop.subscribe()
    await fail(shop, subscription, 6)
    await end_delays(shop, subscription)

    async def claim(room):
        return await deliveries.claim(shop.platform, subscription, CONSUMER, 100, retry_room=room)

    assert await claim(RetryRoom(0, 10**6)) == deliveries.Claimed([], more=True, window_left=64)
    (one,) = (await claim(RetryRoom(1, 10**6))).deliveries
    assert len((await claim(RetryRoom(9, len(event_text(one)) * 3 // 2))).deliveries) == 2
    rest = await claim(RetryRoom(9, 10**6))
    assert (len(rest.deliveries), rest.more) == (3, False)


async def test_retries_do_not_keep_a_lost_delivery_waiting(shop):
    subscription = await shop.subscribe()
    await fail(shop, subscription, 3)
    await shop.change(f"UPDATE deliveries SET attempts = 5 WHERE subscription_id = '{subscription}'")
    await end_delays(shop, subscription)
    (held,) = proofs(await shop.claim(subscription, room=1))
    lost = (await shop.rows(subscription))[-1].delivery_id
    await shop.change(f"UPDATE deliveries SET spent = 0 WHERE delivery_id = '{lost}'")

    assert await shop.claim(subscription) == []
    await shop.ack(subscription, held)
    assert (await shop.claim(subscription))[0].proof.delivery_id == lost


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_a_claim_examines_no_more_rows_with_10_000_failures_than_with_100(shop):
    async def reads():
        async def work(tx):
            return sum(int(value) for _, value in await tx.fetch(Statement("SHOW STATUS LIKE 'Handler_read%%'")))

        return await undone(shop.platform.pool, work)

    examined = []
    for count in (100, 10_000):
        subscription = await shop.subscribe(window=8)
        await fail(shop, subscription, 2)
        await end_delays(shop, subscription)
        await insert(shop, subscription, count, "LEASED", spent=2)
        await insert(shop, subscription, count // 2, "PENDING", spent=2)
        await insert(shop, subscription, count // 2, "PENDING", spent=3, attempts=0)
        await shop.submit(2)
        before = await reads()
        assert [one.proof.epoch for one in await shop.claim(subscription)] == [1, 1, 2, 2]
        claimed = await reads()
        assert await deliveries.take_back(shop.platform, subscription, new_id(), []) == 0
        examined.append((claimed - before, await reads() - claimed))
    assert examined[0] == examined[1]
    assert 0 < sum(examined[0]) < 100


async def test_failures_are_counted_by_cause_and_retried_without_an_attempt(shop):
    subscription = await shop.subscribe(budget=2)
    odd = Delay(HOUR_MS, "it's 100% \\ <b> 坏了 🙂")
    await fail(shop, subscription, 1)
    await end_delays(shop, subscription)
    await shop.release(subscription, *proofs(await shop.claim(subscription)), started=True, delay=Delay(0))
    broken = await fail(shop, subscription, 2)
    await fail(shop, subscription, 1, odd, started=False)
    await fail(shop, subscription, 1, Delay(HOUR_MS))
    assert await causes(shop, subscription) == [("broken", 2, 1), (odd.cause, 1, 0)]
    examples = {(await failures.count(shop.platform, shop.caller, subscription)).causes[0] for _ in range(40)}
    assert {one.delivery_id for one in examples} == {one.delivery_id for one in broken}

    assert [await retry(shop, subscription, cause) for cause in ("BROKEN", "broken", "broken")] == [0, 2, 0]
    assert [one.attempt for one in await shop.claim(subscription)] == [1, 1]
    assert [await retry(shop, subscription) for _ in range(2)] == [1, 0]
    assert await states(shop, subscription) == [("EXPIRED", 2), *[("LEASED", 1)] * 2, ("PENDING", 0), ("LEASED", 1)]


async def test_counting_has_limits_and_says_so(shop, monkeypatch):
    subscription = await shop.subscribe()
    for cause in "ab":
        await fail(shop, subscription, 2, Delay(HOUR_MS, cause))
    for counted, most, waiting, capped in ((5, 2, [2, 2], False), (3, 2, [2, 1], True), (5, 1, [2], True)):
        monkeypatch.setattr(failures_sql, "COUNTED_MAX", counted)
        monkeypatch.setattr(failures_sql, "CAUSES_MAX", most)
        found = await failures.count(shop.platform, shop.caller, subscription)
        assert ([one.waiting for one in found.causes], found.capped) == (waiting, capped)


async def test_a_failure_can_be_discarded_unless_a_consumer_has_it(shop):
    subscription = await shop.subscribe()
    held, due = await fail(shop, subscription, 2)
    await end_delays(shop, subscription)
    await shop.claim(subscription, room=1)
    await shop.submit()
    (delayed,) = proofs(await shop.claim(subscription, room=1))
    await shop.release(subscription, delayed, started=True, delay=LATER)

    for one in (due, delayed):
        record = await administration.discard(shop.platform, shop.caller, one.delivery_id)
        assert (record.state, record.cause) == ("DISCARDED", "broken")
    with pytest.raises(ApiError, match="a consumer is trying"):
        await administration.discard(shop.platform, shop.caller, held.delivery_id)
    assert await retry(shop, subscription) == 0
    assert await causes(shop, subscription) == [("broken", 1, 0)]


async def test_a_retry_only_counts_as_waiting_from_when_it_is_due(shop):
    subscription = await shop.subscribe()
    await insert(shop, subscription, 3, "LEASED", spent=2)
    await insert(shop, subscription, 2, "PENDING", spent=2)
    await shop.change(
        "UPDATE deliveries SET updated_at = UTC_TIMESTAMP(6) - INTERVAL 2 MINUTE"
        f" WHERE subscription_id = '{subscription}' AND state = 'PENDING'"
    )

    depths = await shop.platform.pool.read(read_depths, budget_s=BUDGET_S)

    (depth,) = (one for one in depths.subscriptions if one.subscription_id == subscription)
    assert (depth.delayed, depth.deliveries) == (3, {"PENDING": 2, "LEASED": 0, "EXPIRED": 0})
    assert 60 < depth.pending_s < 3_000


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_a_checkpoint_passes_more_failures_than_it_can_name_and_misses_none(shop):
    subscription = await shop.subscribe()
    mine = f"subscription_id = '{subscription}'"
    checkpoint = Checkpoint()

    async def check():
        nonlocal checkpoint
        listed = set()
        while True:
            page = await acknowledged.list_page(shop.platform, shop.caller, subscription, checkpoint)
            checkpoint = page.checkpoint
            assert len(checkpoint.open) <= MAX_OPEN
            listed.update(page.event_ids)
            if page.next is UNSET:
                return listed

    await insert(shop, subscription, MAX_OPEN + 500, "LEASED", spent=2)
    for _ in range(2):
        await insert(shop, subscription, 5, "ACKED")
        assert len(await check()) == 5
        assert await check() == set()

    failed = {one for (one,) in await shop.sql(f"SELECT event_id FROM deliveries WHERE {mine} AND spent = 2")}
    listed = set()
    for order, count in (("DESC", 100), ("ASC", 100), ("ASC", 2_500), ("ASC", 800)):
        await shop.change(
            f"UPDATE deliveries SET state = 'ACKED' WHERE {mine} AND state = 'LEASED'"
            f" ORDER BY delivery_no {order} LIMIT {count}"
        )
        listed |= await check()
    assert failed <= listed
    assert (await check(), checkpoint.open) == (set(), ())
