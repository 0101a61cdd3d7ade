"""RECEIVER_HANDLER: rows of a business table are committed together with the event, once, or not at all."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING, Any

import pytest
from sqlalchemy import column, table

from orbit.mysql.errors import Kind
from orbit.runtime import lease_clock
from orbit.runtime.settings import SettingsError
from receiver.core.handler.call import OnResult, load_handler
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import Applied, HandlerFailed
from tests.support.receiver.fixtures.database import Queue, ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import shop_handler
from tests.support.wire.events import an_event, an_id

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sdk import Event
    from receiver.core.handler.call import Transaction
    from tests.support.platform.nodes import Api, Node

pytestmark = pytest.mark.lowest

HANDLER = "tests.support.receiver.handlers.shop_handler:on_result"
FIRST = Applied(applied=True, duplicate=False)


@pytest.fixture
async def orders(receiver: ReceiverDatabase) -> ReceiverDatabase:
    """The receiver's database with a business table."""
    await receiver.sql(shop_handler.TABLE)
    return receiver


def store_with(database: ReceiverDatabase, handler: OnResult) -> Queue:
    """A queue whose store calls this handler."""
    return database.queue(handler, dsn=database.dsns.admin)


async def counted(database: ReceiverDatabase) -> dict[str, int]:
    """The business table: results by task."""
    return {row["task_id"]: row["results"] for row in await database.sql("SELECT task_id, results FROM orders")}


@pytest.mark.oceanbase
async def test_each_event_that_advances_its_view_is_handled_once_alone_and_in_groups(orders: ReceiverDatabase) -> None:
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in range(1, 40)]
    async with store_with(orders, shop_handler.on_result) as store:
        first = await asyncio.gather(*map(store.apply, events))
        again = await asyncio.gather(*map(store.apply, events))
        assert store.tally.grouped > 0

    assert first == [FIRST] * len(events)
    assert {one.duplicate for one in again} == {True}
    assert await counted(orders) == {event.task_id: 1 for event in events}


async def test_an_older_event_is_not_handled(orders: ReceiverDatabase) -> None:
    task_id = an_id(1, kind="c")
    async with store_with(orders, shop_handler.on_result) as store:
        await store.apply(an_event(1, task_id=task_id, version=5, event_type="task.needs_review"))
        stale = await store.apply(an_event(2, task_id=task_id, version=4))
        await store.apply(an_event(3, task_id=task_id, version=6))

    assert not stale.applied
    assert await counted(orders) == {task_id: 2}


@pytest.mark.oceanbase
async def test_a_failure_rolls_back_its_event_and_no_other(orders: ReceiverDatabase) -> None:
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in range(1, 20)]
    bad = events[7]

    async def picky(transaction: Transaction, event: Event) -> None:
        await shop_handler.on_result(transaction, event)
        if event.event_id == bad.event_id:
            raise ValueError("secret")

    async with store_with(orders, picky) as store:
        outcomes = await asyncio.gather(*map(store.apply, events), return_exceptions=True)

    failure = outcomes.pop(7)
    assert isinstance(failure, HandlerFailed)
    assert "ValueError" in str(failure)
    assert __file__ in str(failure)
    assert "secret" not in str(failure)
    assert failure.__context__ is None
    assert outcomes == [FIRST] * len(outcomes)
    assert (await counted(orders)).keys() == {event.task_id for event in events if event is not bad}
    assert len(await orders.inbox()) == len(await orders.views()) == len(events) - 1


@pytest.mark.oceanbase
async def test_a_lock_that_others_hold_is_not_the_handlers_failure(orders: ReceiverDatabase) -> None:
    async def unlucky(transaction: Transaction, _: Event) -> None:
        await transaction.fetch("SELECT task_id FROM orders WHERE task_id = 'held' FOR UPDATE NOWAIT")

    await orders.sql("INSERT INTO orders (task_id, state) VALUES ('held', '')")
    locked, release = asyncio.Event(), asyncio.Event()

    async def hold(transaction: Any) -> None:
        await transaction.fetch(table("orders", column("task_id")).select().with_for_update())
        locked.set()
        await release.wait()

    lane = orders.lane(orders.dsns.admin)
    holding = asyncio.create_task(lane.run(hold, budget_s=30))
    await asyncio.wait_for(locked.wait(), 30)
    try:
        entry = Entry(event=an_event(1), deadline=lease_clock.now() + 30, attempt=1, epoch=1)
        ((decision, _),) = [one async for one in store_with(orders, unlucky).put([entry])]
        assert (decision.error.kind, decision.uses_attempt, decision.delay_s) == (Kind.RETRY, False, 1)
    finally:
        release.set()
        await holding


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("tests.support.receiver.handlers.shop_handler", "must be package.module:name"),
        ("tests.support.receiver.missing:f", "cannot be imported: there is no module tests.support.receiver.missing"),
        (
            "tests.support.receiver.handlers.shop_handler:missing",
            "cannot be imported: tests.support.receiver.handlers.shop_handler has no missing",
        ),
        ("asyncio:wait", "must take two arguments"),
        ("tests.support.receiver.handlers.shop_handler:NUMBER", "is not a function"),
        ("tests.support.receiver.handlers.shop_handler:generator", "must not have `yield`"),
    ],
)
def test_a_name_that_is_no_handler_is_a_wrong_setting(name: str, reason: str) -> None:
    with pytest.raises(SettingsError) as error:
        load_handler(name)

    assert str(error.value).startswith(f"RECEIVER_HANDLER: {reason}")


@pytest.fixture
async def strict_gtid(orders: ReceiverDatabase) -> AsyncIterator[None]:
    """The server refuses transactions with tables that it cannot roll back, as by default from MySQL 9 on."""
    ((before,),) = (row.values() for row in await orders.sql("SELECT @@GLOBAL.enforce_gtid_consistency"))
    await orders.sql("SET GLOBAL enforce_gtid_consistency = ON")
    yield
    if before != "ON":
        await orders.sql("SET GLOBAL enforce_gtid_consistency = %s", before)


@pytest.mark.usefixtures("strict_gtid")
async def test_a_table_that_cannot_be_rolled_back_is_the_handlers_failure_and_no_outage(
    orders: ReceiverDatabase,
) -> None:
    await orders.sql("ALTER TABLE orders ENGINE = MyISAM")
    async with store_with(orders, shop_handler.on_result) as store:
        with pytest.raises(HandlerFailed) as failure:
            await store.apply(an_event(1))
    assert failure.value.errno == 1785
    assert (await orders.inbox(), await counted(orders)) == ([], {})


@pytest.mark.oceanbase(ci=True)
async def test_the_consumer_calls_it(
    orders: ReceiverDatabase, tmp_path: Path, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=orders.dsns.admin)
    subscription_id = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(8)]
    given = {**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id, "RECEIVER_HANDLER": HANDLER}
    async with ReceiverProcess("consume", variables=given) as process:
        await until_deliveries(platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"})
        await process.logged(outcome("applied"), count=8)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")

    assert await counted(orders) == dict.fromkeys(tasks, 1)
