"""MySQL does everything but confirm a COMMIT, as it waits for a replica or for disk space: an outage like any other."""

from __future__ import annotations

import signal
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.limits import Limits
from tests.support.database.held_flush import BINARY_LOG, held_flush
from tests.support.database.servers import in_thread, new_receiver
from tests.support.database.stalls import waiting_for_a_replica
from tests.support.platform.nodes import running_node
from tests.support.receiver.fixtures.database import receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

EVENTS = 12


@dataclass(frozen=True)
class Stalling:
    """A server that confirms no COMMIT while the context `stall()` lasts."""

    server: MySQLServer
    stall: Callable[[], AbstractContextManager[None]]


@pytest.fixture
def stalling(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Stalling]:
    if request.param == "replica":
        server = request.getfixturevalue("own_mysql")
        yield Stalling(server, lambda: waiting_for_a_replica(server))
        return
    with held_flush(tmp_path) as disk:
        yield Stalling(disk.server, lambda: disk.full(BINARY_LOG))


@pytest.mark.long
@pytest.mark.parametrize(
    ("stalling", "stored_before"),
    [("replica", 0), ("disk", 1)],
    indirect=["stalling"],
    ids=["a replica at the first events ever", "disk space later"],
)
async def test_commits_that_stand_still_spend_no_second_attempt(
    tmp_path: Path,
    stalling: Stalling,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
    stored_before: int,
) -> None:
    accounts = await new_receiver(stalling.server)
    async with (
        receiver_database(accounts) as receiver,
        running_node(platform_dsn, limits=Limits(delivery_lease_s=12.0)) as node,
    ):
        subscription_id = await subscribe(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await process.logged(message("consuming"))
            for _ in range(stored_before):
                await cancelled_task(api)
            await until_deliveries(
                platform_dsn, subscription_id, lambda rows: [row["state"] for row in rows] == ["ACKED"] * stored_before
            )
            async with in_thread(stalling.stall()):
                for _ in range(EVENTS):
                    await cancelled_task(api)
                await process.logged(message("database does not confirm commits"))
                await process.logged(message("database still unavailable"), count=2, within_s=60)
                # The leases of those that had started end here; nothing else may have lost an attempt by then.
                rows = await until_deliveries(
                    platform_dsn,
                    subscription_id,
                    lambda rows: all(row["state"] == "PENDING" for row in rows[stored_before:]),
                    within_s=60,
                )
                assert {row["attempts"] for row in rows[stored_before:]} <= {0, 1}
            await process.logged(message("database available again"), within_s=60)
            rows = await until_deliveries(
                platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}, within_s=60
            )
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
        assert {row["attempts"] for row in rows} <= {1, 2}
        assert len(await receiver.inbox()) == len(await receiver.views()) == EVENTS + stored_before
        assert {view["applied_events"] for view in await receiver.views()} == {1}


@pytest.mark.long
async def test_a_start_is_refused_while_commits_stand_still(
    tmp_path: Path, own_mysql: MySQLServer, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    accounts = await new_receiver(own_mysql)
    async with receiver_database(accounts):
        subscription_id = await subscribe(api)
        await cancelled_task(api)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=accounts.run, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as process:
            await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
        async with in_thread(waiting_for_a_replica(own_mysql)):
            await cancelled_task(api)
            async with ReceiverProcess("consume", variables=variables) as process:
                assert await process.ended() == (1, "")
            assert process.noise[-1].startswith("error: the database did not confirm a COMMIT")
            rows = await until_deliveries(platform_dsn, subscription_id, lambda rows: len(rows) == 2)
            assert [(row["state"], row["attempts"]) for row in rows] == [("ACKED", 1), ("PENDING", 0)]
