"""A receiver that dies inside its transaction, or before its ACKs: the next one stores or finds the events."""

from __future__ import annotations

import asyncio
import signal
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.database import admin
from tests.support.platform.deliveries import end_leases
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    WAIT_S,
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from toxiproxy import HoldCommit, MySQLProxy

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node

EVENTS = 8


@pytest.mark.timeout(180)
@pytest.mark.parametrize("lease", ["shortened", pytest.param("real", marks=pytest.mark.long)])
async def test_a_receiver_killed_between_commit_and_ack_leaves_duplicates_for_the_next_one(
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
    lease: str,
) -> None:
    subscription_id = await subscribe(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    points = "tests.support.receiver.programs.stop_points"
    tasks = {await cancelled_task(api) for _ in range(EVENTS)}
    async with ReceiverProcess("hold-after-commit", variables=variables, module=points) as killed:
        held = await killed.logged(message("held after commit"), count=EVENTS)
        assert max(line["grouped"] for line in held) > 1, "some shared a transaction"
        # Committed on one side, leased and not acknowledged on the other, as both databases say.
        events = {line["event_id"] for line in held}
        assert (await receiver.applied_flags()).keys() == events
        before = await receiver.views()
        leased = await deliveries(platform_dsn, subscription_id)
        assert {row["event_id"] for row in leased} == events
        assert {(row["state"], row["attempts"]) for row in leased} == {("LEASED", 1)}
        assert {row["lease_until"] - row["updated_at"] for row in leased} == {timedelta(seconds=30)}
        killed.send(signal.SIGKILL)
        assert await killed.ended() == (-signal.SIGKILL, "")
    if lease == "shortened":
        await until(lambda: not node.platform.tally.sessions.total())
        await end_leases(platform_dsn, subscription_id)
    async with ReceiverProcess("consume", variables=variables) as successor:
        await successor.logged(message("consuming"))
        duplicates = await successor.logged(outcome("duplicate"), count=EVENTS, within_s=60)
        acked = await until_deliveries(
            platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}
        )
        successor.send(signal.SIGTERM)
        assert await successor.ended() == (0, "")
    assert {line["event_id"] for line in duplicates} == events
    assert {line["task_id"] for line in duplicates} == tasks
    assert {line["delivery_attempt"] for line in duplicates} == {2}
    for first, second in zip(leased, acked, strict=True):
        assert (second["delivery_id"], second["attempts"]) == (first["delivery_id"], 2)
        if lease == "real":
            assert second["acked_at"] >= first["lease_until"]
    assert await receiver.views() == before
    assert [view["applied_events"] for view in before] == [1] * EVENTS


@pytest.mark.medium
@pytest.mark.parametrize(
    ("at", "then"), [("the view's lock", "applied"), ("its COMMIT", "duplicate")], ids=["between statements", "commit"]
)
async def test_a_receiver_killed_inside_its_transaction_leaves_the_event_to_the_next_one(
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
    at: str,
    then: str,
) -> None:
    subscription_id = await subscribe(api)
    task_id: str = (await api.submit()).json()["task"]["task_id"]
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        through = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=credentials, dsn=through, subscription_id=subscription_id
        )
        async with ReceiverProcess("consume", variables=variables) as killed:
            await killed.logged(message("consuming"))
            if at == "its COMMIT":
                release = asyncio.Event()
                armed = proxy.arm(HoldCommit(release))
                await api.cancel(task_id)
                await armed.wait(WAIT_S)
                await end(killed)
                release.set()
                await armed.wait_finished(WAIT_S)
            else:
                async with admin.session(receiver.dsns.admin) as other:
                    # The event is in the inbox, and its view waits for this row. Nothing is committed.
                    await other.sql("START TRANSACTION")
                    row = (NAME, api.queue_id, task_id)
                    values = "VALUES (%s, %s, %s, 1, '', '', NULL, 1, NOW(), NOW())"
                    await other.sql(f"INSERT INTO receiver_task_views {values}", *row)
                    await api.cancel(task_id)
                    await receiver.until_waiting(1)
                    await end(killed)
                    await other.sql("ROLLBACK")
        # A session that the node has not ended yet could take the events again.
        await until(lambda: not node.platform.tally.sessions.total())
        await end_leases(platform_dsn, subscription_id)
        async with ReceiverProcess("consume", variables=variables) as successor:
            await successor.logged(outcome(then))
            await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
    assert len(await receiver.inbox()) == 1
    assert (await receiver.view())["applied_events"] == 1


async def end(process: ReceiverProcess) -> None:
    process.send(signal.SIGKILL)
    assert await process.ended() == (-signal.SIGKILL, "")
