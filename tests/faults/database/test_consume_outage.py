"""The receiver's MySQL is away for many leases: nothing is lost, and no attempt is spent on what it never reached."""

from __future__ import annotations

import asyncio
import signal
import time
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.limits import Limits
from tests.support.database.servers import receiver_accounts
from tests.support.platform.nodes import running_node
from tests.support.receiver.bench import bench
from tests.support.receiver.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

LEASE_S = 3.0
OUTAGE_S = 10 * LEASE_S
"""In leases, this is as long as five minutes with the usual ones."""


@pytest.fixture
async def brief(platform_dsn: DSN) -> AsyncIterator[Node]:
    """A node whose leases are short."""
    async with running_node(platform_dsn, limits=Limits(delivery_lease_s=LEASE_S)) as running:
        yield running


@pytest.mark.long
@pytest.mark.timeout(240)
async def test_an_outage_of_many_leases_spends_no_attempt(
    tmp_path: Path, own_mysql: MySQLServer, brief: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    control = own_mysql.control
    assert control is not None
    accounts = receiver_accounts(own_mysql, own_mysql.create_database("receiver"))
    async with bench(accounts) as receiver:
        subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=brief.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await cancelled_task(api)
            await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
            await asyncio.to_thread(control.kill)
            away_since = time.monotonic()
            for _ in range(12):
                await cancelled_task(api)
            await process.logged(lambda line: line.get("paused") is True)
            # All are given back a moment after that line, and nothing more is taken.
            await until_deliveries(
                platform_dsn, subscription_id, lambda rows: sum(row["attempts"] for row in rows[1:]) == 0
            )
            while time.monotonic() < away_since + OUTAGE_S:
                assert sum(row["attempts"] for row in (await deliveries(platform_dsn, subscription_id))[1:]) == 0
                await asyncio.sleep(0.5)
            assert await process.logged(message("database still unavailable"), count=3)
            await asyncio.to_thread(control.start)
            await process.logged(message("database available again"), within_s=60)
            rows = await until_deliveries(
                platform_dsn,
                subscription_id,
                lambda rows: [row["state"] for row in rows] == ["ACKED"] * 13,
                within_s=60,
            )
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
        assert {row["attempts"] for row in rows} == {1}
        assert len(await receiver.inbox()) == len(await receiver.views()) == 13
        assert {view["applied_events"] for view in await receiver.views()} == {1}


async def test_a_receiver_that_waits_for_its_database_still_drains_at_once(
    tmp_path: Path, own_mysql: MySQLServer, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    control = own_mysql.control
    assert control is not None
    accounts = receiver_accounts(own_mysql, own_mysql.create_database("receiver"))
    async with bench(accounts):
        subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(message("consuming"))
            await asyncio.to_thread(control.kill)
            await cancelled_task(api)
            await process.logged(lambda line: line.get("paused") is True)
            process.send(signal.SIGTERM)
            assert await process.ended(10) == (0, "")
        # The event never reached the database, so its attempt is given back.
        (row,) = await deliveries(platform_dsn, subscription_id)
        assert (row["state"], row["attempts"]) == ("PENDING", 0)
