"""A queue with a retention forgets finished tasks and everything that belongs to them, and nothing else."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.http.tasks import CreateSubscription, EventType
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Outcome
from orbit.server.services import names
from orbit.server.services.events import subscriptions
from orbit.server.services.retention import Retention
from tests.support.platform.workshop import Workshop

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.oceanbase

TABLES = ("tasks", "events", "attempts", "deliveries", "evidence", "worker_receipts", "operations", "worker_instances")


@pytest.fixture
async def workshop(node: Node, platform_dsn: DSN) -> Workshop:
    """An application with a queue of its own, and a subscription to all of its results."""
    made = await Workshop.open(node.platform, platform_dsn)
    await subscribe(made)
    return made


async def subscribe(workshop: Workshop) -> None:
    """Subscribe to the results of the queue."""
    request = CreateSubscription(queue_id=workshop.queue_id, event_types=[EventType.SUCCEEDED, EventType.FAILED])
    await subscriptions.create(workshop.platform, workshop.caller, new_id(), request)


async def finished(
    workshop: Workshop, outcome: Outcome = Outcome.SUCCEEDED, *, acknowledged: bool = True, **given: Any
) -> str:
    """Let a worker run a task. Return its id."""
    task_id = await workshop.submit()
    hand = await workshop.hire()
    attempt = await hand.run()
    await hand.finish(attempt, outcome, **given)
    if acknowledged:
        await workshop.sql(
            "UPDATE deliveries SET state = 'ACKED' WHERE event_id IN (SELECT event_id FROM events WHERE task_id = :id)",
            id=task_id,
        )
    return task_id


async def aged(workshop: Workshop, *task_ids: str) -> None:
    """Move what belongs to these tasks 31 days into the past."""
    for task_id in task_ids:
        for change in (
            "tasks SET updated_at = updated_at - INTERVAL 31 DAY WHERE task_id = :id",
            "operations SET created_at = created_at - INTERVAL 31 DAY WHERE resource_id = :id",
            "worker_instances JOIN attempts USING (instance_id) SET session_until = '2026-01-01' WHERE task_id = :id",
        ):
            await workshop.sql(f"UPDATE {change}", id=task_id)


async def counts(workshop: Workshop) -> dict[str, int]:
    """The number of this application's rows in each table."""
    queue = {"id": workshop.queue_id}
    conditions = {
        "deliveries": "event_id IN (SELECT event_id FROM events WHERE queue_id = :id)",
        "evidence": "attempt_id IN (SELECT attempt_id FROM attempts WHERE queue_id = :id)",
        "worker_receipts": "instance_id IN (SELECT instance_id FROM worker_instances WHERE queue_id = :id)",
        "operations": "kind = 'tasks.submit' AND application_id = :application",
    }
    found = {}
    for table in TABLES:
        condition = conditions.get(table, "queue_id = :id")
        given: dict[str, Any] = {"application": workshop.caller.application_id} if table == "operations" else queue
        ((found[table],),) = await workshop.sql(f"SELECT COUNT(*) FROM {table} WHERE {condition}", **given)
    return found


async def keep(workshop: Workshop, days: int | None) -> None:
    """Set the queue's retention."""

    await workshop.platform.pool.run(lambda tx: names.set_retention(tx, workshop.queue_id, days), budget_s=10)


async def test_only_old_finished_tasks_whose_events_were_acknowledged_are_removed(workshop: Workshop) -> None:
    gone = [await finished(workshop), await finished(workshop, Outcome.FAILED, error_code="NO_STOCK")]
    kept = [
        await finished(workshop, acknowledged=False),
        await finished(workshop, Outcome.UNKNOWN, error_code="LOST"),
    ]
    fresh = await finished(workshop)
    kept.append(await workshop.submit())
    await aged(workshop, *gone, *kept)
    before = await counts(workshop)
    retention = Retention(workshop.platform.pool, 10)

    await retention.run_once()
    assert await counts(workshop) == before, "without a retention, nothing is removed"

    await keep(workshop, 30)
    assert (await retention.count())[workshop.queue_id] == len(gone)
    await retention.run_once()

    left = await workshop.sql("SELECT task_id FROM tasks WHERE queue_id = :id", id=workshop.queue_id)
    assert {task_id for (task_id,) in left} == {*kept, fresh}
    after = await counts(workshop)
    # A finished task has four events, one attempt and two receipts; one event is delivered.
    assert {table: before[table] - after[table] for table in TABLES} == {
        "tasks": 2,
        "events": 8,
        "attempts": 2,
        "deliveries": 2,
        "evidence": 0,
        "worker_receipts": 4,
        "operations": 2,
        "worker_instances": 2,
    }
    assert retention.removed["tasks"] >= 2
    for task_id in kept:
        assert len(await workshop.events(task_id)) == int((await workshop.task(task_id))["version"])


async def test_a_removed_task_only_leaves_its_key(workshop: Workshop) -> None:
    task_id = await finished(workshop)
    await aged(workshop, task_id)
    await keep(workshop, 30)
    await Retention(workshop.platform.pool, 10).run_once()

    assert await counts(workshop) == dict.fromkeys(TABLES, 0)
    assert [row["task_id"] for row in await workshop.table("kept_keys", queue_id=workshop.queue_id)] == [task_id]


async def test_more_than_one_page_is_removed(workshop: Workshop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit.server.services.retention.PAGE", 2)
    monkeypatch.setattr("orbit.server.services.retention.BATCH", 1)
    tasks = [await finished(workshop) for _ in range(5)]
    await aged(workshop, *tasks)
    # All at the same time: the place in the list is then the id.
    await workshop.sql("UPDATE tasks SET updated_at = '2026-01-01' WHERE queue_id = :id", id=workshop.queue_id)
    await keep(workshop, 30)

    await Retention(workshop.platform.pool, 10).run_once()

    assert await counts(workshop) == dict.fromkeys(TABLES, 0)
