"""The receiver's MySQL is away: nothing is lost, and no attempt is spent on what it never reached."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.database.servers import new_receiver
from tests.support.platform.deliveries import end_leases
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node


@pytest.mark.medium
async def test_an_outage_spends_no_attempt_however_many_leases_end(
    tmp_path: Path, own_mysql: MySQLServer, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    control = own_mysql.control
    assert control is not None
    accounts = await new_receiver(own_mysql)
    async with receiver_database(accounts) as receiver:
        subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await cancelled_task(api)
            await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
            await asyncio.to_thread(control.kill)
            for _ in range(12):
                await cancelled_task(api)
            await process.logged(lambda line: line.get("paused") is True)
            # All are given back a moment after that line, and nothing more is taken.
            await until_deliveries(
                platform_dsn, subscription_id, lambda rows: sum(row["attempts"] for row in rows[1:]) == 0
            )
            for count in range(1, 4):
                await process.logged(message("database still unavailable"), count=count)
                await end_leases(platform_dsn, subscription_id)
            rows = await deliveries(platform_dsn, subscription_id)
            assert [(row["state"], row["attempts"]) for row in rows[1:]] == [("PENDING", 0)] * 12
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


@pytest.mark.long
async def test_a_receiver_that_waits_for_its_database_still_drains_at_once(
    tmp_path: Path, own_mysql: MySQLServer, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    control = own_mysql.control
    assert control is not None
    accounts = await new_receiver(own_mysql)
    async with receiver_database(accounts):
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
            assert await process.ended() == (0, "")
        # The event never reached the database, so its attempt is given back.
        (row,) = await deliveries(platform_dsn, subscription_id)
        assert (row["state"], row["attempts"]) == ("PENDING", 0)
