"""What the commands say of tasks that were submitted straight to Orbit, also to a credential with few permissions."""
# ruff: noqa: F811 - the fixture is imported

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from orbit.mysql.pool import LanePool
from orbit.protocol.worker.attempt import Outcome
from orbit.sdk import OrbitClient
from orbit.server.records.depths import read_depths
from orbit.server.web.pages.problems import problems
from receiver.cli.commands.status import collect_status
from receiver.core.observe.backlog import read_backlog
from receiver.core.quarantine.rows import Quarantine
from receiver.core.settings import load_consume_settings
from receiver.tracking.history import find_task, read_history
from receiver.tracking.lists import TaskFilter, read_page
from receiver.tracking.reader import TaskReader
from receiver.tracking.summary import read_summary
from tests.integration.receiver.core.commands.test_failures import Shop, shop  # noqa: F401
from tests.integration.receiver.core.commands.test_permissions import CONSUME, narrow
from tests.support.database.admin import named_rows
from tests.support.platform.reviews import Floor, report
from tests.support.receiver.fixtures.process import receiver_variables, subscribe

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.platform.nodes import Node

NOBODY = "no receiver takes them"
A_WHILE_AGO = "UTC_TIMESTAMP(6) - INTERVAL 50 SECOND"


async def store_all(shop: Shop) -> None:
    async with shop.receiver():
        await shop.until_finished()


@pytest.mark.long
async def test_results_without_a_receiver_are_a_problem(shop: Shop, node: Node) -> None:
    subscription_id = shop.variables["ORBIT_SUBSCRIPTION_ID"]

    async def alarms(*, enabled: bool = True) -> tuple[bool, bool]:
        change = f"UPDATE subscriptions SET enabled = %s, updated_at = {A_WHILE_AGO} WHERE subscription_id = %s"
        await named_rows(shop.platform, change, enabled, subscription_id)
        depths = await node.platform.pool.read(read_depths, budget_s=30)
        ours = [depth for depth in depths.subscriptions if depth.subscription_id == subscription_id]
        on_page = problems(depths._replace(subscriptions=ours), stalled=False)
        return NOBODY in str((await shop.status())["problems"]), NOBODY in str(on_page)

    await shop.results("first")
    await store_all(shop)
    await shop.results("second")
    await shop.change(f"created_at = {A_WHILE_AGO}, updated_at = {A_WHILE_AGO}", "state = 'PENDING'")
    assert await alarms() == (False, False)  # a restart in the middle of a backlog
    await shop.change(f"updated_at = {A_WHILE_AGO}")
    await shop.tables.sql(f"UPDATE receiver_inbox SET accepted_at = {A_WHILE_AGO}")
    assert await alarms() == (True, True)
    assert await alarms(enabled=False) == (False, False)


@pytest.mark.long
async def test_many_failed_results_do_not_hide_that_the_receiver_is_gone(shop: Shop, monkeypatch) -> None:
    monkeypatch.setattr("receiver.core.observe.backlog.PAGE_SIZE", 2)
    await shop.fail("order-1", "order-2", "order-3")
    (held,) = await shop.results("held")
    await shop.results("waiting")
    await shop.change(f"updated_at = {A_WHILE_AGO}")
    change = f"UPDATE subscriptions SET updated_at = {A_WHILE_AGO} WHERE subscription_id = %s"
    await named_rows(shop.platform, change, shop.variables["ORBIT_SUBSCRIPTION_ID"])
    settings = load_consume_settings(shop.narrow)
    assert NOBODY in str((await collect_status(settings, None))["problems"])
    lease = "state = 'LEASED', epoch = 1, attempts = 1, lease_until = UTC_TIMESTAMP() + INTERVAL 50 SECOND"
    await shop.change(lease, f"delivery_id = '{(await shop.deliveries())[held]['delivery_id']}'")
    assert NOBODY not in str((await collect_status(settings, None))["problems"])


async def test_a_clock_that_is_ahead_raises_no_alarm(shop: Shop) -> None:
    await shop.results("first")
    settings = load_consume_settings(shop.narrow)
    quarantine = Quarantine(shop.tables.lane(), **settings.scope)
    async with OrbitClient(settings.url, settings.credentials) as client:
        with patch("receiver.core.observe.backlog.datetime") as local_clock:
            local_clock.now.return_value = datetime.now(UTC) + timedelta(days=1)
            backlog = await read_backlog(client, settings.subscription_id, quarantine)
    assert (backlog.waiting, backlog.is_unattended) == (1, False)
    assert max(backlog.behind_s, backlog.overdue_s) < 3600


async def test_each_stage_has_an_answer(shop: Shop, node: Node) -> None:
    async def says(words: str, code: int = 1, variables: dict[str, str] | None = None) -> None:
        answer = await shop.run("show task --key paid-17", variables)
        (line,) = answer.said
        assert (answer.code, words in line) == (code, True), line

    subscription_id = await subscribe(shop.api, event_types=["task.succeeded"])
    shop.variables["ORBIT_SUBSCRIPTION_ID"] = shop.narrow["ORBIT_SUBSCRIPTION_ID"] = subscription_id
    (made,) = await shop.api.submit_many(("paid-17", shop.api.task()))
    await says("waiting; No worker")
    async with Floor.open(node.base_url, shop.api) as floor:
        attempt = (await floor.assigned(made["accepted"]["task"]["task_id"])).attempt
        await floor.worker.start(attempt)
        await says("running")
        await floor.worker.finish(report(attempt, Outcome.SUCCEEDED))
    await says("waits for a receiver")
    await says("waits for a receiver", variables=shop.narrow)
    await shop.change("state = 'LEASED', lease_until = UTC_TIMESTAMP() + INTERVAL 1 HOUR")
    await says("A receiver has taken")
    await shop.change("state = 'PENDING', lease_until = NULL")
    await store_all(shop)
    await says("is stored", code=0)
    await shop.tables.sql("DELETE FROM receiver_task_views")
    await says("no longer in the database")


async def test_the_guides_credential_sees_a_failed_task(
    shop: Shop, node: Node, credentials: dict[str, Any], tmp_path: Path
) -> None:
    guides = await narrow(shop.platform, credentials, CONSUME | {"tasks:read"})
    variables = shop.variables | receiver_variables(
        tmp_path, url=node.base_url, credentials=guides, dsn=shop.tables.dsns.run
    )
    async with Floor.open(node.base_url, shop.api) as floor:
        await floor.worker.finish(report((await floor.running()).attempt, Outcome.FAILED))
    answer = await shop.run("status --json", variables)
    (status,) = answer.objects
    assert (answer.code, status["tasks_failed"], "1 task has failed" in status["verdict"]) == (0, 1, True)
    assert "workers:consume" in status["left_out"][0]
    (task,) = (await shop.run(f"tasks --json --queue {credentials['queue']}", variables)).objects
    assert task["queue"] == credentials["queue"]


@pytest.mark.long
async def test_a_failed_handler_is_no_failed_task(shop: Shop) -> None:
    await shop.fail("order-17")
    answer = await shop.run("status", shop.narrow)
    assert {"tasks_failed=1", "results_failed=1"} <= set(answer.out.split())
    assert answer.said[0].startswith("problem: handler: ")
    assert "tasks:read" in answer.said[1]
    assert answer.said[-1].startswith("results that cannot be stored: 1")


@pytest.mark.long
@pytest.mark.parametrize("credential", ["narrow", pytest.param("variables", marks=pytest.mark.long)])
async def test_results_are_found_by_any_id(shop: Shop, credential: str) -> None:
    quarantined, only_in_orbit = await shop.fail("order-1", "order-2")
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE task_id = %s", only_in_orbit)
    (waiting,) = await shop.results("paid-3")
    task_ids = {"order-1": quarantined, "order-2": only_in_orbit, "paid-3": waiting}
    settings = load_consume_settings(getattr(shop, credential))

    async def check(stages: list[str], failed: int) -> None:
        rows = await shop.deliveries()
        async with (
            OrbitClient(settings.url, settings.credentials) as client,
            LanePool(settings.dsn, 1, name="test") as lanes,
        ):
            reader = await TaskReader.open(settings, client, lanes)
            listed, cursors = await read_page(reader, TaskFilter(), 1)
            while cursors:
                more, cursors = await read_page(reader, TaskFilter(), 1, cursors)
                listed += more
            listed.sort(key=lambda task: task.id)
            for (key, task_id), stage, row in zip(task_ids.items(), stages, listed, strict=True):
                for text in (key, task_id, rows[task_id]["event_id"], rows[task_id]["delivery_id"], row.ref):
                    task = await find_task(reader, text)
                    assert task is not None, (key, text)
                    assert (task.id, stage in task.status.detail) == (key, True), task.status
                    await read_history(reader, task)
            backlog = await read_backlog(client, settings.subscription_id, reader.quarantine)
            summary = (await read_summary(reader)).with_failed_results(backlog)
            assert sum(group.count for group in summary.groups) == failed
            assert ("tasks:read" in str(reader.left_out)) == (credential == "narrow")

    await check(["cannot be stored", "cannot be stored", "waits for a receiver"], failed=2)
    await shop.tables.sql("DELETE FROM broken")
    await shop.change("state = 'PENDING'")
    await store_all(shop)
    await check(["is stored"] * 3, failed=0)
