"""How the SQL of deliveries reads: from which index, in which order, with which locks."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.statement import Statement
from orbit.server.records import deliveries as sql
from orbit.server.records import news
from orbit.server.records.layout import PREFIX
from orbit.server.run.sweep import Sweeper
from tests.support.database.lanes import closing, undone
from tests.support.platform.deliveries import BUDGET_S, Shop, open_node, proofs
from tests.support.platform.layout import in_layout

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from orbit.mysql.dsn import DSN
    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import Transaction

pytestmark = pytest.mark.older_mysql(ci=True)


# State, attempts, how many.
KINDS = [
    ("ACKED", 1, 2_000),
    ("PENDING", 0, 60),
    ("PENDING", 1, 60),
    ("LEASED", 1, 60),
    ("EXPIRED", 10, 60),
]


@pytest.fixture(scope="module")
async def filled(platform_dsn: DSN) -> AsyncIterator[tuple[Shop, str]]:
    """Two subscriptions with a long history and some open deliveries of each kind."""
    platform = open_node(platform_dsn)
    async with closing(platform.pool):
        shop = await Shop.open(platform, platform_dsn)
        subscription, other = await shop.subscribe(), await shop.subscribe()
        for one in (subscription, other):
            for state, attempts, count in KINDS:
                await shop.change(
                    "INSERT INTO deliveries (delivery_id, subscription_id, event_id, state, attempts, attempt_budget,"
                    " epoch, lease_until, created_at, updated_at)"
                    " WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 999),"
                    " m (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM m WHERE i < 2)"
                    f" SELECT REPLACE(UUID(), '-', ''), '{one}', REPLACE(UUID(), '-', ''), '{state}', {attempts}, 10,"
                    f" {attempts}, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6), UTC_TIMESTAMP(6)"
                    f" FROM n CROSS JOIN m LIMIT {count}"
                )
        await shop.change(
            "INSERT INTO events (event_id, queue_id, task_id, task_version, event_type, event, occurred_at)"
            " SELECT event_id, subscription_id, delivery_id, 1, 'task.submitted', '{}', created_at FROM deliveries"
            f" WHERE subscription_id IN ('{subscription}', '{other}')"
        )
        await shop.sql("ANALYZE TABLE deliveries, events")
        yield shop, subscription


async def plan(shop: Shop, statement: Statement, parameters: Mapping[str, Parameter]) -> str:
    """MySQL's plan as a tree, in words, without the costs."""
    explain = Statement("EXPLAIN FORMAT=TREE " + statement.text, statement.names, statement.constants)

    async def work(tx: Transaction) -> str:
        return str((await tx.fetch(explain, parameters))[0][0]).replace(PREFIX, "")

    # MySQL 8.0 writes a lookup's condition without spaces.
    return re.sub(r"(?<=\w)=", " = ", re.sub(r"  \(cost=.*", "", await undone(shop.platform.pool, work)))


def window_of(subscription: str) -> str:
    return f"deliveries using ix_deliveries_phase over (subscription_id = '{subscription}' AND 1 <= phase <= 3)"


async def test_a_claim_reads_its_window_and_the_first_of_the_others(filled: tuple[Shop, str]) -> None:
    shop, subscription = filled

    tree = await plan(shop, sql.CLAIMABLE, {"subscription_id": subscription, "room": 16})

    window = "ix_deliveries_phase", f"subscription_id = '{subscription}', phase = 3"
    assert re.findall(r" Index lookup on deliveries using (\w+) \((.*)\)", tree) == [window, window]
    assert re.findall(r"Covering index lookup on deliveries using (\w+) \((.*)\)", tree) == [
        ("ix_deliveries_phase", f"subscription_id = '{subscription}', phase = 0"),
        ("ix_deliveries_phase", f"subscription_id = '{subscription}', phase = 5"),
    ]
    assert re.findall(r"\w+ \w+ \w+ scan.*\)", tree) == [f"Covering index range scan on {window_of(subscription)}"]
    assert re.findall(r"Sort: .*", tree) == re.findall(r"Sort: .*, limit input to 1 row.*", tree)
    assert "Table scan" not in tree


@pytest.mark.parametrize("statement", [sql.CLAIMABLE, sql.CLAIMABLE_IN_ORDER], ids=["any order", "in order"])
async def test_a_claim_looks_at_no_more_rows_than_its_window_and_its_room(filled, statement) -> None:
    shop, subscription = filled

    async def work(tx: Transaction) -> int:
        before = await handler_reads(tx)
        await tx.fetch(statement, {"subscription_id": subscription, "room": 5})
        return await handler_reads(tx) - before

    # 5 lookups, 5 candidates, the 60 tried deliveries twice at most, and 180 entries of the window.
    assert await undone(shop.platform.pool, work) <= 310


async def test_the_search_for_another_consumers_lease_only_reads_leased_deliveries(filled):
    shop, subscription = filled

    tree = await plan(shop, sql.LEASED_ELSEWHERE, {"subscription_id": subscription, "digests": ["0" * 64]})

    assert re.findall(r"(\w+ \w+) on deliveries using (\w+)", tree) == [("Index lookup", "ix_deliveries_phase")]
    assert f"phase = {sql.Phase.LEASED:d}" in tree


async def test_looking_for_news_reads_a_few_rows_however_many_there_are(filled: tuple[Shop, str]) -> None:
    shop, subscription = filled
    ids = {"subscription_ids": [subscription], "queue_ids": [shop.caller.queue_id], "instance_ids": ["0" * 32]}
    ids["age_us"] = 0

    async def work(tx: Transaction) -> tuple[int, list[tuple[str, str, int]]]:
        await tx.fetch(news.NEWS, {**news.lock_names("another"), "node": "test", **ids})  # opens the tables
        before = await handler_reads(tx)
        found = await tx.fetch(news.NEWS, {**news.lock_names("another"), "node": "test", **ids})
        return await handler_reads(tx) - before, found

    reads, found = await undone(shop.platform.pool, work)
    assert {(kind, name) for kind, name, _ in found} == {(news.DELIVERY, ""), (news.SUBSCRIPTION, subscription)}
    assert reads <= 25


async def handler_reads(tx: Transaction) -> int:
    rows = await tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'"))
    return sum(int(value) for _, value in rows)


async def test_what_a_consumer_was_given_is_looked_for_in_the_window_alone(filled: tuple[Shop, str]) -> None:
    shop, subscription = filled

    tree = await plan(shop, sql.GIVEN, {"subscription_id": subscription, "consumer_id": "c" * 32})

    assert window_of(subscription) in tree
    assert "Table scan" not in tree


async def test_the_sweeper_reads_its_index_in_order(filled: tuple[Shop, str]) -> None:
    shop, _ = filled

    tree = await plan(shop, sql.LEASE_OVER, {"batch": 10})

    assert re.findall(r"Index range scan on deliveries using (\w+)", tree) == ["ix_deliveries_lease"]
    assert "Sort" not in tree


@pytest.mark.parametrize("statement", [sql.LOCK, sql.ACKNOWLEDGE, sql.GIVE_BACK, sql.SPEND, sql.CONTENTS])
async def test_chosen_deliveries_are_found_by_their_number(filled: tuple[Shop, str], statement: Statement) -> None:
    shop, _ = filled
    parameters: dict[str, Parameter] = {"delivery_nos": [3, 5, 8]}
    parameters |= dict.fromkeys({"now", "largest"}.intersection(statement.names))
    explain = Statement("EXPLAIN FORMAT=TRADITIONAL " + statement.text, statement.names)

    async def work(tx: Transaction) -> list[tuple[str, str, str]]:
        return [(row[2].removeprefix(PREFIX), row[4], row[6]) for row in await tx.fetch(explain, parameters)]

    steps = await undone(shop.platform.pool, work)

    assert steps[0] == ("deliveries", "range", "PRIMARY")
    assert steps[1:] in ([], [("events", "eq_ref", "PRIMARY")])


async def test_names_are_resolved_within_the_unique_index(filled: tuple[Shop, str]) -> None:
    shop, _ = filled

    tree = await plan(shop, sql.FIND, {"delivery_ids": ["a" * 32, "b" * 32, "c" * 32]})

    assert "Covering index range scan on deliveries using uq_deliveries_id" in tree


async def test_a_page_reads_each_group_from_the_index_and_never_the_whole_history(filled: tuple[Shop, str]) -> None:
    shop, subscription = filled

    tree = await plan(shop, sql.page(None), {"subscription_id": subscription, "after": 0, "page": 20})

    assert tree.count("using ix_deliveries_claim") == 6
    assert "Table scan on deliveries" not in tree


async def test_a_claim_skips_what_others_have_locked_and_still_counts_it(platform_dsn: DSN) -> None:
    platform = open_node(platform_dsn)
    try:
        shop = await Shop.open(platform, platform_dsn)
        subscription = await shop.subscribe(window=2)
        await shop.submit(3)
        first, second = proofs(await shop.claim(subscription))
        await shop.end_leases(subscription)
        await Sweeper(platform).sweep_once()

        async def hold(tx: Transaction) -> list[str]:
            lock = f"SELECT 1 FROM deliveries WHERE delivery_id = '{first.delivery_id}' FOR UPDATE"
            await tx.fetch(Statement(in_layout(lock)))
            return [one.proof.delivery_id for one in await shop.claim(subscription)]

        assert await platform.pool.run(hold, budget_s=BUDGET_S) == [second.delivery_id]
    finally:
        await platform.pool.close()
