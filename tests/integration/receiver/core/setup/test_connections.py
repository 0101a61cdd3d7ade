"""Three web workers with a `Receiver` each share an account that may have 15 connections."""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
from pymysql import OperationalError

from orbit.mysql.connection.dial import Dialer
from orbit.mysql.lane import Lane
from receiver import Receiver
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import cancelled_task, until_deliveries
from tests.support.receiver.handlers import shop_handler

pytestmark = pytest.mark.long

LIMIT = 15
TASKS = 90
IDLE, IDLE_WITH_WAIT = 2, 4
"""The connections of an idle receiver whose relay polls, and of one whose relay waits for commits."""


@pytest.fixture(autouse=True)
async def account(receiver):
    await receiver.sql(shop_handler.TABLE)
    await receiver.sql(f"ALTER USER %s@'%%' WITH MAX_USER_CONNECTIONS {LIMIT}", receiver.dsns.run.user)


@pytest.fixture
def logins(monkeypatch):
    """For each login, how many connections the receivers then have, or the error. The server's count lags."""
    lanes, found, init, dial = [], [], Lane.__init__, Dialer.dial

    def noted(lane, *arguments, **named):
        if named.get("name", "").startswith("receiver"):
            lanes.append(lane)
        init(lane, *arguments, **named)

    async def counted(dialer, deadline):
        try:
            connection = await dial(dialer, deadline)
        except Exception as error:
            found.append(error)
            raise
        found.append(sum(lane.connected or lane._dialer is dialer for lane in lanes))
        return connection

    monkeypatch.setattr(Lane, "__init__", noted)
    monkeypatch.setattr(Dialer, "dial", counted)
    return found


async def slow(transaction, event):
    """A handler that keeps its connection, so that the receiver wants more of them."""
    await transaction.execute("DO SLEEP(0.03)")
    await shop_handler.on_result(transaction, event)


async def sessions(receiver):
    return len(
        await receiver.sql("SELECT id FROM performance_schema.processlist WHERE user = %s", receiver.dsns.run.user)
    )


async def make_results(api):
    for _ in range(TASKS // 10):
        await asyncio.gather(*(cancelled_task(api) for _ in range(10)))


async def each_is_stored_once(receiver, platform_dsn, variables, count):
    def acknowledged(rows):
        return [row["state"] for row in rows] == ["ACKED"] * count

    rows = await until_deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"], acknowledged, within_s=120)
    orders = await receiver.sql("SELECT task_id, results FROM orders")
    assert {one["task_id"]: one["results"] for one in orders} == {row["task_id"]: 1 for row in rows}


@pytest.mark.parametrize("most", [2, 5])
async def test_with_the_setting_they_start_on_a_backlog_and_stay_within_it(
    receiver, variables, api, platform_dsn, logins, most
):
    await make_results(api)
    by_argument = partial(
        Receiver, slow, max_connections=most, variables=variables | {"RECEIVER_MAX_CONNECTIONS": "99"}
    )
    by_variable = partial(Receiver, slow, variables=variables | {"RECEIVER_MAX_CONNECTIONS": str(most)})
    async with AsyncExitStack() as stack:
        workers = [by_argument(), by_argument(), by_variable()]
        await asyncio.gather(*map(stack.enter_async_context, workers))
        await make_results(api)
        await each_is_stored_once(receiver, platform_dsn, variables, 2 * TASKS)
        assert [await one.problems() for one in workers] == [{}] * 3
        await eventually(partial(sessions, receiver), lambda count: count <= 3 * IDLE)
    assert max(one for one in logins if isinstance(one, int)) <= 3 * most


async def test_without_the_setting_they_keep_few_and_a_full_account_loses_and_doubles_nothing(
    receiver, variables, api, platform_dsn, logins
):
    async with AsyncExitStack() as stack:
        for _ in range(3):
            await stack.enter_async_context(Receiver(slow, variables=variables))
        await eventually(partial(sessions, receiver), lambda count: count <= 3 * IDLE_WITH_WAIT)
        async with AsyncExitStack() as application:

            async def connected():
                with suppress(OperationalError):  # a receiver may have one more for a moment
                    return await application.enter_async_context(admin.session(receiver.dsns.run))

            for _ in range(LIMIT - 3 * IDLE_WITH_WAIT):
                await eventually(connected)
            await make_results(api)
            await each_is_stored_once(receiver, platform_dsn, variables, TASKS)
        assert 1226 in {one.errno for one in logins if isinstance(one, Exception)}
        await make_results(api)
        await each_is_stored_once(receiver, platform_dsn, variables, 2 * TASKS)
        # At least one has been refused a connection, so its relay polls.
        await eventually(partial(sessions, receiver), lambda count: count <= IDLE + 2 * IDLE_WITH_WAIT)
