"""What `orbit serve --metrics` says about a node and about the database that the nodes share."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.protocol.events import frames as event_frames
from orbit.protocol.limits import Limits
from orbit.server.platform import Platform
from orbit.server.records import depths
from orbit.server.run.monitor import Monitor
from orbit.server.run.sweep import Sweeper
from orbit.server.wake import Wake
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH
from tests.support.platform.nodes import Api, NodeProcess, refusing_database
from tests.support.processes.scraped import Scraped, documented
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import cancelled_task, subscribe

if TYPE_CHECKING:
    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.oceanbase


def queue_of(credentials: dict[str, Any]) -> str:
    return "/".join(credentials[part] for part in ("namespace", "environment", "queue"))


async def test_a_scrape_shows_requests_of_the_node_and_what_waits_in_the_queues(
    platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    queue = queue_of(credentials)
    async with NodeProcess(platform_dsn, options=("--metrics", "127.0.0.1:0", "--page", "127.0.0.1:0")) as node:
        async with Api(node.base_url, credentials) as api:
            await subscribe(api)
            await cancelled_task(api)
            await api.submit()
            await until(lambda: {"address", "url"} <= {name for line in node.log for name in json.loads(line)})
            (address,) = {json.loads(line).get("address") for line in node.log} - {None}
            (url,) = {json.loads(line).get("url") for line in node.log} - {None}
            async with httpx.AsyncClient() as client:

                async def scrape() -> Scraped:
                    return Scraped((await client.get(f"http://{address}/metrics")).text)

                metrics = await eventually(scrape, lambda one: one["orbit_sweeper_last_pass_timestamp_seconds"] > 0)
                assert queue in (await client.get(url, auth=AUTH)).text
        await node.stop()
    assert metrics["orbit_tasks", queue, "WAITING"] == 1
    assert metrics["orbit_tasks", queue, "NEEDS_REVIEW"] == metrics["orbit_tasks_to_review", queue] == 0
    assert metrics["orbit_deliveries", queue, "PENDING"] == 1
    assert metrics["orbit_deliveries", queue, "EXPIRED"] == 0
    assert metrics["orbit_oldest_waiting_task_seconds", queue] > 0
    assert metrics["orbit_oldest_pending_delivery_seconds", queue] > 0
    assert metrics["orbit_queue_paused", queue] == 0
    assert metrics["orbit_requests_total", "201"] == 3
    assert metrics["orbit_request_duration_seconds_count"] == 4
    assert metrics["orbit_sessions", event_frames.SUBPROTOCOL] == 0
    assert metrics["orbit_database_up"] == 1
    assert metrics.families("orbit_") == documented("orbit_")


async def test_expired_deliveries_of_all_subscriptions_of_a_queue_are_added(
    node: Node, platform_dsn: DSN, credentials: dict[str, Any], api: Api
) -> None:
    for _ in range(2):
        await subscribe(api)
    for _ in range(3):
        await cancelled_task(api)
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'EXPIRED', attempts = 5 WHERE subscription_id IN"
        " (SELECT subscription_id FROM subscriptions WHERE queue_id = %s) ORDER BY delivery_no LIMIT 4",
        api.queue_id,
    )
    paused = await subscribe(api)
    await named_rows(platform_dsn, "UPDATE subscriptions SET enabled = 0 WHERE subscription_id = %s", paused)
    await cancelled_task(api)
    monitor = Monitor(node.platform, node.app.state.sweeper)
    metrics = Scraped((await monitor.metrics()).body.decode())
    queue = queue_of(credentials)
    assert [metrics["orbit_deliveries", queue, state] for state in ("PENDING", "LEASED", "EXPIRED")] == [4, 0, 4]


async def test_without_a_database_the_rest_is_still_there() -> None:
    with refusing_database("x") as dsn:
        pool = LanePool(dsn, 1, name="test")
        platform = Platform(pool=pool, wake=Wake(), limits=Limits())
        monitor = Monitor(platform, Sweeper(platform))
        metrics = Scraped((await monitor.metrics()).body.decode())
        await monitor.close()
        await pool.close()
    assert (metrics["orbit_database_up"], metrics["orbit_commits_total"]) == (0, 0)
    assert "orbit_overdue_seconds" not in metrics


@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize("statement", [depths.TASKS, depths.DELIVERIES, depths.OVERDUE])
async def test_no_question_reads_a_whole_table_of_tasks_or_deliveries(platform_dsn: DSN, statement: Any) -> None:
    (row,) = await named_rows(platform_dsn, f"EXPLAIN FORMAT=TREE {statement.sql().decode()}")
    (plan,) = row.values()
    assert not re.findall(r"(?:Table|Index|index) scan on (?:tasks|deliveries|attempts|first)\b", plan), plan
