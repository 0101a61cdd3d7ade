"""A copy of the database under another name takes no result, until an operator binds it."""

import asyncio

import pytest

from receiver import BindingRefused, Receiver
from receiver.core.setup.install import init
from tests.support.database import admin
from tests.support.database.dump import dump, restore
from tests.support.database.servers import receiver_accounts
from tests.support.receiver.fixtures.process import cancelled_task, deliveries, subscribe, until_deliveries
from tests.support.receiver.handlers import shop_handler

HANDLER = {"RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}


class Shop:
    def __init__(self, variables, dsns, api, platform_dsn):
        self.variables, self.dsns, self.api, self.platform_dsn = variables, dsns, api, platform_dsn

    async def start(self):
        async with Receiver(variables=self.variables) as started:
            assert started.running

    async def store_a_result(self):
        await cancelled_task(self.api)
        async with Receiver(variables=self.variables):
            await until_deliveries(
                self.platform_dsn,
                self.variables["ORBIT_SUBSCRIPTION_ID"],
                lambda rows: {row["state"] for row in rows} == {"ACKED"},
            )

    async def copy_to(self, dsns):
        await init(dsns.init)
        await admin.sql(dsns.admin, shop_handler.TABLE)
        await asyncio.to_thread(lambda: restore(dsns.admin, dump(self.dsns.admin)))
        return Shop(self.variables | {"ORBIT_RECEIVER_DSN": dsns.run.render()}, dsns, self.api, self.platform_dsn)

    async def results(self):
        return [count for (count,) in await admin.sql(self.dsns.admin, "SELECT results FROM orders")]


@pytest.fixture
async def shop(variables, receiver, api, platform_dsn):
    await receiver.sql(shop_handler.TABLE)
    original = Shop(variables | HANDLER, receiver.dsns, api, platform_dsn)
    await original.store_a_result()
    return original


async def test_a_copy_takes_no_result(shop, other_dsns, ran, platform_dsn):
    copy = await shop.copy_to(other_dsns)
    await cancelled_task(shop.api)
    for answer in await ran("consume", "doctor", "replay --all", "quarantine retry --all", variables=copy.variables):
        assert (answer.code, "is a copy of" in f"{answer.out}{answer.said}") == (1, True), answer
    assert (await deliveries(platform_dsn, shop.variables["ORBIT_SUBSCRIPTION_ID"]))[-1]["attempts"] == 0
    await shop.store_a_result()
    assert (await shop.results(), await copy.results()) == ([1, 1, 1], [1])


async def test_a_bound_copy_replaces_the_original(shop, other_dsns, ran):
    copy = await shop.copy_to(other_dsns)
    await shop.store_a_result()
    bound = await ran.one("bind", variables=copy.variables)
    advised = bound.said[-1].rpartition("run: receiver ")[2]
    assert (bound.code, (await ran.one(*advised.split(), variables=copy.variables)).code) == (0, 0)
    await copy.store_a_result()
    assert await copy.results() == [1, 1, 1]
    with pytest.raises(BindingRefused, match="another database"):
        await shop.start()


async def test_a_database_that_an_earlier_release_has_bound_learns_its_name(shop, receiver, other_dsns):
    await receiver.sql("DELETE FROM receiver_state WHERE name = 'database_name'")
    await shop.start()
    with pytest.raises(BindingRefused, match="is a copy of"):
        await (await shop.copy_to(other_dsns)).start()


@pytest.mark.long
async def test_the_same_name_on_another_server_needs_nobody(shop, own_mysql):
    name = shop.dsns.run.database
    database = await asyncio.to_thread(own_mysql.create_database, "unused")
    dsns = await asyncio.to_thread(receiver_accounts, own_mysql, database)
    await admin.sql(dsns.admin, f"CREATE DATABASE {name}")
    await admin.sql(dsns.admin, f"GRANT ALL ON {name}.* TO %s, %s", dsns.init.user, dsns.run.user)
    replica = await shop.copy_to(dsns._make(dsn.with_database(name) for dsn in dsns))
    await replica.store_a_result()
    assert await replica.results() == [1, 1]


@pytest.mark.long
async def test_a_copy_without_the_id_can_have_its_own_subscription(shop, other_dsns):
    copy = await shop.copy_to(other_dsns)
    await admin.sql(other_dsns.admin, "DELETE FROM receiver_state WHERE name = 'database_id'")
    copy.variables["ORBIT_SUBSCRIPTION_ID"] = await subscribe(shop.api)
    await copy.start()
    await copy.start()
