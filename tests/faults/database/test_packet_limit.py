"""Somebody lowers max_allowed_packet below what start-up demands while the receiver runs: no event is to blame."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import Kind, NotCommitted
from orbit.sandbox import mysql_server
from receiver.core.inbox.outcome import Applied
from tests.support.database import admin
from tests.support.database.servers import new_receiver
from tests.support.platform.deliveries import end_leases
from tests.support.receiver.fixtures.database import ReceiverDatabase, receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.wire.events import an_event

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

# The server takes what fits into its buffer of 16 KiB (net_buffer_length) whatever the limit says.
LOWERED = 32 * 1024
PADDING = 64 * 1024
COUNT = 6


@pytest.fixture(scope="module")
def server() -> Iterator[MySQLServer]:
    """One server for this file. Each test restores its limit."""
    with mysql_server(own=True) as own:
        yield own


@pytest.fixture
async def receiver(server: MySQLServer) -> AsyncIterator[ReceiverDatabase]:
    async with receiver_database(await new_receiver(server)) as made:
        yield made


async def set_limit(server: MySQLServer, size: int) -> int:
    """Set max_allowed_packet of connections made from now on; what it was."""
    ((before,),) = await admin.sql(server.admin, "SELECT @@GLOBAL.max_allowed_packet")
    await admin.sql(server.admin, "SET GLOBAL max_allowed_packet = %s", size)
    return int(before)


@pytest.mark.long
async def test_the_store_blames_the_setting_and_applies_the_same_event_once_it_is_restored(
    server: MySQLServer, receiver: ReceiverDatabase
) -> None:
    store = receiver.store()
    event = an_event(1, result={"text": "x" * PADDING})
    before = await set_limit(server, LOWERED)
    with pytest.raises(NotCommitted) as caught:
        await store.apply(event)
    assert (caught.value.errno, caught.value.kind) == (1153, Kind.CONFIGURATION)
    assert await receiver.inbox() == await receiver.views() == []

    await set_limit(server, before)
    assert await store.apply(event) == Applied(applied=True, duplicate=False)
    assert (await receiver.view())["applied_events"] == 1


@pytest.mark.long
async def test_consume_takes_nothing_more_names_the_setting_and_goes_on_once_it_is_restored(
    tmp_path: Path,
    server: MySQLServer,
    receiver: ReceiverDatabase,
    credentials: dict[str, Any],
    node: Node,
    api: Api,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api)
    assert (await api.http.post(f"/v1/subscriptions/{subscription_id}/pause", json={})).status_code == 200
    tasks = [await cancelled_task(api) for _ in range(COUNT)]
    await admin.sql(
        platform_dsn,
        "UPDATE events JOIN deliveries USING (event_id) SET event = REPLACE(event, '{', CONCAT('{\"note\":\"',"
        " REPEAT('x', %s), '\",')) WHERE subscription_id = %s",
        PADDING, subscription_id,
    )  # fmt: skip
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("consuming"))
        before = await set_limit(server, LOWERED)
        await admin.disconnect(server.admin, receiver.dsns.run.user)
        assert (await api.http.post(f"/v1/subscriptions/{subscription_id}/resume", json={})).status_code == 200
        (refused, *_) = await process.logged(message("database refused"))
        assert refused["reason"].startswith("max_allowed_packet is 32768, needed: at least 4194304")
        (line, *_) = await process.logged(outcome("unavailable"))
        assert (line["kind"], line["paused"], line["errno"]) == ("configuration", True, 1153)
        # Nothing is taken a second time before the limit is what it must be.
        rows = await deliveries(platform_dsn, subscription_id)
        assert {row["attempts"] for row in rows} <= {0, 1}
        assert "ACKED" not in {row["state"] for row in rows}
        assert await receiver.inbox() == []

        # Attempts that were spent come back after their lease.
        await end_leases(platform_dsn, subscription_id)
        await set_limit(server, before)
        await process.logged(message("database available again"), within_s=60)
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}, within_s=60
        )
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert [line for line in process.log if outcome("invalid")(line)] == []
    assert {row["attempts"] for row in await deliveries(platform_dsn, subscription_id)} <= {1, 2}
    assert {view["task_id"] for view in await receiver.views()} == set(tasks)
    assert {view["applied_events"] for view in await receiver.views()} == {1}
