"""The platform and the receiver behind a real MySQL Router."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sdk import OrbitClient, WorkerRunner
from orbit.server.records.migrate import migrate
from receiver.core.inbox.outcome import Applied
from tests.support.database.lanes import PATIENCE_S, LaneDatabase, closing, inserting, lane_database
from tests.support.database.router import MODES, router
from tests.support.database.stalls import standing_commits, waiting_for_a_replica
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.database import ReceiverDatabase, every_path  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, receiver_variables, subscribe, until_deliveries
from tests.support.receiver.handlers import shop_handler
from tests.support.timeouts import time_out
from tests.support.wire.events import an_event
from toxiproxy import CutBeforeCommit, DropCommitOk, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]
every_mode = pytest.mark.parametrize("mode", MODES)

TASKS = 30
TIMES = LaneTimes(commit_s=13.0)


@pytest.fixture
def platform(mysql: MySQLServer) -> Iterator[DSN]:
    """An empty database that no node reaches without the Router."""
    database = mysql.create_database("platform")
    yield mysql.create_account(database, PLATFORM_PRIVILEGES)
    mysql.drop_database(database)


async def run_tasks(api: Api, variables: dict[str, str]) -> None:
    runner = WorkerRunner(concurrency=8)

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def echo(payload: dict[str, Any]) -> dict[str, Any]:
        return payload

    async with OrbitClient.from_environment(variables) as client, asyncio.timeout(60), asyncio.TaskGroup() as group:
        group.create_task(runner.run(client))
        await api.submit_many(*((f"key-{number}", api.task(payload={"text": "a';\\"})) for number in range(TASKS)))
        await runner.until(lambda counts: counts.confirmed >= TASKS)
        await runner.stop(5)


@every_mode
async def test_the_demo_passes_and_every_task_reaches_the_users_table(
    receiver: ReceiverDatabase, platform: DSN, mode: str, tmp_path: Path
) -> None:
    await receiver.sql(shop_handler.TABLE)
    async with router(platform.hosts[0], mode, tmp_path) as routed:
        await asyncio.to_thread(migrate, routed(platform))
        credentials = await fresh_credentials(routed(platform))
        async with running_node(routed(platform)) as node, Api(node.base_url, credentials) as api:
            dsn = routed(receiver.dsns.run)
            variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn)
            (demo,) = await ran("demo", variables=variables)
            assert "inbox_duplicate=true applied_events=1" in demo.out, demo

            subscription = await subscribe(api, event_types=["task.succeeded"])
            variables |= {
                "ORBIT_SUBSCRIPTION_ID": subscription,
                "RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result",
            }
            async with ReceiverProcess("consume", variables=variables) as process:
                await run_tasks(api, variables)
                rows = await until_deliveries(
                    platform, subscription, lambda rows: {row["state"] for row in rows} == {"ACKED"}
                )
                process.send(signal.SIGTERM)
                assert await process.ended() == (0, "")
            checks = await ran("doctor", "verify", variables=variables)
    assert [check.code for check in checks] == [0, 0], checks
    assert [row["attempts"] for row in rows] == [1] * TASKS
    assert await receiver.sql("SELECT state, results FROM orders") == [{"state": "SUCCEEDED", "results": 1}] * TASKS


@every_mode
@pytest.mark.usefixtures("every_path")
@pytest.mark.parametrize("committed", [True, False], ids=["answer lost", "request lost"])
async def test_a_commit_that_is_lost_behind_the_router_is_settled(
    receiver: ReceiverDatabase, mode: str, committed: bool, tmp_path: Path
) -> None:
    async with (
        MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy,
        router(("127.0.0.1", proxy.port), mode, tmp_path) as routed,
    ):
        store = receiver.store(dsn=routed(receiver.dsns.run))
        proxy.arm(DropCommitOk() if committed else CutBeforeCommit())
        with pytest.raises(CommitUnconfirmed):
            await store.apply(an_event(1))
        proxy.require_fired()
        assert await store.apply(an_event(1)) == Applied(applied=True, duplicate=committed)
    assert (len(await receiver.inbox()), (await receiver.view())["applied_events"]) == (1, 1)


async def test_lanes_that_share_a_session_keep_their_own_settings(lane_db: LaneDatabase, tmp_path: Path) -> None:
    session = Statement("SELECT CONNECTION_ID(), @@autocommit, @@transaction_read_only, @@transaction_isolation")
    async with (
        router(lane_db.dsn.hosts[0], "sharing", tmp_path) as routed,
        closing(LanePool(routed(lane_db.dsn), 1, name="test")) as pool,
    ):
        lane = lane_db.lane(dsn=routed(lane_db.dsn))
        seen = [(await one.read(lambda tx: tx.fetch(session), budget_s=PATIENCE_S))[0] for one in (lane, pool) * 20]
    assert [row[1:] for row in seen] == [(0, 0, "READ-COMMITTED"), (1, 1, "READ-COMMITTED")] * 20
    assert {row[0] for row in seen[::2]} & {row[0] for row in seen[1::2]}, "nothing was shared"


async def test_hanging_commits_are_limited_although_the_router_hides_their_ids(
    own_mysql: MySQLServer, tmp_path: Path
) -> None:
    async with (
        lane_database(own_mysql) as lane_db,
        router(lane_db.dsn.hosts[0], "plain", tmp_path) as routed,
        closing(LanePool(routed(lane_db.dsn), 2, TIMES, name="test")) as pool,
    ):
        stall = waiting_for_a_replica(own_mysql)
        await asyncio.to_thread(stall.__enter__)
        try:
            connections = set()
            for count, row in enumerate("ab", 1):
                writing = asyncio.create_task(pool.run(inserting(row), budget_s=60))
                await eventually(lambda: asyncio.to_thread(standing_commits, own_mysql), count.__eq__)
                await time_out(TIMES.commit_s)
                with pytest.raises(CommitUnconfirmed) as caught:
                    await writing
                connections.add(caught.value.connection_id)
            assert len(connections) == 2, "a receiver counts unconfirmed COMMITs by their connections"
            patient = asyncio.create_task(pool.run(inserting("d"), budget_s=60))
            await until(lambda: pool.stalled)
            with pytest.raises(NotCommitted):
                await pool.run(inserting("c"), budget_s=0.5)
            assert pool.stalled
        finally:
            await asyncio.to_thread(stall.__exit__, None, None, None)
        await patient
        assert await lane_db.ids() == ["a", "b", "d"]
