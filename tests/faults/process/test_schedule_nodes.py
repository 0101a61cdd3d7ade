"""Three real nodes share a schedule, while they are killed and their COMMITs get no answer."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

import pytest

from orbit.protocol.events.event import Event
from orbit.protocol.json.values import format_time
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import Api, NodeProcess, fresh_credentials
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from toxiproxy import CutBeforeCommit, DropCommitOk, End, MySQLProxy

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from receiver.core.handler.call import Transaction
    from tests.support.receiver.fixtures.database import ReceiverDatabase

WAIT_S = 90.0
SECOND = timedelta(seconds=1)


async def on_result(transaction: Transaction, event: Event) -> None:
    """The receiver's handler. Its table has no unique key, so a second application would show."""
    await transaction.execute("INSERT INTO ticks (task_key) VALUES (:key)", {"key": event.key})


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_each_occurrence_is_one_task_and_one_result(
    tmp_path: Path, platform_dsn: DSN, receiver: ReceiverDatabase
) -> None:
    dsn = platform_dsn
    credentials = await fresh_credentials(dsn)
    async with AsyncExitStack() as stack:
        proxy = await stack.enter_async_context(MySQLProxy(*dsn.hosts[0]))
        nodes = [await stack.enter_async_context(NodeProcess(dsn.with_host("127.0.0.1", proxy.port))) for _ in range(3)]
        api = await stack.enter_async_context(Api(nodes[0].base_url, credentials))
        subscription_id = await subscribe(api, event_types=["task.succeeded"])
        task = api.task(recovery_safety="IDEMPOTENT", retry={"max_attempts": 10})
        definition = {"every_ms": 1_000, "catch_up": "ALL", "catch_up_limit": 1_000, "overlap": "ALLOW", "task": task}
        first = datetime.fromisoformat((await api.http.put("/v1/schedules/tick", json=definition)).json()["next_at"])

        async def disturb(*victims: NodeProcess) -> None:
            for fault in (DropCommitOk(End.FIN), DropCommitOk(End.RST), CutBeforeCommit(End.RST)):
                # Three in a row, because the nodes that find the schedule locked also commit.
                for armed in [proxy.arm(fault) for _ in nodes]:
                    await armed.wait(WAIT_S)
            assert await asyncio.gather(*(one.kill() for one in victims)) == [-9] * len(victims)
            await asyncio.gather(*(one.start() for one in victims))

        # At first only the schedule commits.
        await disturb(nodes[0])
        await disturb(*nodes)
        assert any("schedules delayed" in line and "CommitUnconfirmed" in line for one in nodes for line in one.log)

        variables = receiver_variables(
            tmp_path,
            url=nodes[0].base_url,
            credentials=credentials,
            dsn=receiver.dsns.run,
            subscription_id=subscription_id,
        )
        worker = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "orbit.sandbox.sample_worker", env=variables, cwd=ROOT
        )
        stack.push_async_callback(worker.wait)
        stack.callback(worker.kill)
        await receiver.sql("CREATE TABLE ticks (task_key VARCHAR(128) NOT NULL)")
        variables |= {"RECEIVER_HANDLER": f"{__name__}:on_result"}
        consumer = await stack.enter_async_context(ReceiverProcess("consume", variables=variables))
        await consumer.logged(outcome("applied"))
        await disturb(nodes[0], nodes[1])

        paused = (await api.http.post("/v1/schedules/tick/pause")).json()
        count = (datetime.fromisoformat(paused["last_run_at"]) - first) // SECOND + 1
        due = (datetime.fromisoformat(paused["updated_at"]) - first) // SECOND + 1
        assert count >= 6
        assert paused["skipped"] == {"missed": due - count, "overlap": 0}
        await until_deliveries(
            dsn, subscription_id, lambda found: [one["state"] for one in found] == ["ACKED"] * count, within_s=WAIT_S
        )

    expected = [f"tick@{format_time(first + number * SECOND)}" for number in range(count)]
    assert sorted(row["operation_key"] for row in await named_rows(dsn, "SELECT operation_key FROM tasks")) == expected
    stored = await named_rows(receiver.dsns.run, "SELECT event FROM receiver_inbox WHERE queue_id = %s", api.queue_id)
    assert sorted(Event.parse(row["event"].encode()).key or "" for row in stored) == expected
    assert sorted(row["task_key"] for row in await receiver.sql("SELECT task_key FROM ticks")) == expected
