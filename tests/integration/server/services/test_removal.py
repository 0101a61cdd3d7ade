"""A consumer has a queue's old tasks removed, by times of its own."""

from datetime import timedelta

import pytest
from msgspec import UNSET

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.removal import RemoveTasks
from orbit.protocol.http.tasks import CreateSubscription, EventType
from orbit.protocol.json.values import format_time, new_id, parse_time
from orbit.protocol.worker.attempt import Outcome
from orbit.server.services import removal
from orbit.server.services.events import subscriptions
from orbit.server.services.tasks import recovery
from tests.support.platform.workshop import Workshop


@pytest.fixture
async def workshop(node, platform_dsn):
    return await Workshop.open(node.platform, platform_dsn)


async def ended(workshop, outcome=Outcome.SUCCEEDED, **given):
    task_id = await workshop.submit(**given)
    hand = await workshop.hire(concurrency_keys=True)
    await hand.finish(await hand.run(), outcome, **({} if outcome is Outcome.SUCCEEDED else {"error_code": "NO"}))
    return task_id


async def status(workshop):
    return await removal.status(workshop.platform, workshop.caller, workshop.queue_id)


async def remove(workshop, *, finished=timedelta(0), failed=timedelta(0), keep_keys=()):
    """Remove all pages, and return the ids of the tasks that are left."""
    now, after = parse_time((await status(workshop)).now, "now"), UNSET
    times = {"finished_before": format_time(now - finished), "failed_before": format_time(now - failed)}
    while True:
        request = RemoveTasks(**times, keep_keys=keep_keys, after=after)
        after = (await removal.remove(workshop.platform, workshop.caller, workshop.queue_id, request)).next
        if after is UNSET:
            return {row["task_id"] for row in await workshop.table("tasks", queue_id=workshop.queue_id)}


async def test_failed_tasks_have_their_own_time_and_what_stays_holds_up_no_others(workshop, platform_dsn, monkeypatch):
    monkeypatch.setattr("orbit.server.services.retention.PAGE", 1)
    other = await Workshop.open(workshop.platform, platform_dsn)
    foreign = await ended(other)
    kept, review = await ended(workshop), await ended(workshop, Outcome.UNKNOWN)
    failed = await ended(workshop, Outcome.FAILED)
    await ended(workshop)
    await ended(workshop)
    keys = ((await workshop.task(kept))["operation_key"],)

    assert await remove(workshop, failed=timedelta(days=1), keep_keys=keys) == {kept, review, failed}
    assert await remove(workshop) == {review}
    assert await other.task(foreign)


async def test_the_key_and_the_audit_go_with_their_task(workshop):
    task_id = await ended(workshop, Outcome.FAILED)
    await recovery.retry(workshop.platform, workshop.caller, new_id(), task_id)
    hand = await workshop.hire()
    await hand.finish(await hand.run())

    async def traces():
        receipts = await workshop.table("operations", resource_id=task_id)
        return len(receipts), len(await workshop.table("audit", object_id=task_id))

    assert await traces() == (1, 1)
    assert task_id not in await remove(workshop)
    assert await traces() == (0, 0)


async def test_a_tasks_age_counts_from_the_acknowledgement(workshop):
    request = CreateSubscription(queue_id=workshop.queue_id, event_types=[EventType.SUCCEEDED])
    subscription, _ = await subscriptions.create(workshop.platform, workshop.caller, new_id(), request)
    own = {"id": subscription.subscription_id}
    task_id = await ended(workshop)
    ended_at = format_time((await workshop.task(task_id))["updated_at"])
    await workshop.sql("UPDATE tasks SET updated_at = '2026-01-01' WHERE task_id = :id", id=task_id)

    assert await remove(workshop) == {task_id}
    assert (await status(workshop)).open_since == ended_at

    await workshop.sql("UPDATE deliveries SET state = 'ACKED' WHERE subscription_id = :id", **own)
    assert await remove(workshop, finished=timedelta(hours=1)) == {task_id}
    assert await remove(workshop) == set()
    after = await status(workshop)
    assert (after.open_since, after.removed_until) == (UNSET, "2026-01-01T00:00:00Z")


async def test_tokens_of_a_concurrency_key_still_grow_after_its_permit_was_removed(workshop):
    async def token(task_id):
        return (await workshop.attempts(task_id))[0]["concurrency_token"]

    async def keys():
        return {
            row["concurrency_key"] for row in await workshop.table("concurrency_permits", queue_id=workshop.queue_id)
        }

    assert [await token(await ended(workshop, concurrency_key=key)) for key in "aab"] == [1, 2, 1]
    running = await workshop.submit(concurrency_key="b")
    await (await workshop.hire(concurrency_keys=True)).run()

    assert await remove(workshop) == {running}
    assert await keys() & {"a", "b"} == {"b"}
    assert await token(await ended(workshop, concurrency_key="a")) == 3


@pytest.mark.parametrize("after", ["", "a/b/c/d", "a/FAILED/2026-01-01T00:00:00Z/x"])
async def test_a_made_up_position_is_refused(workshop, after):
    now = (await status(workshop)).now
    request = RemoveTasks(finished_before=now, failed_before=now, after=after)
    with pytest.raises(InvalidValue, match="after"):
        await removal.remove(workshop.platform, workshop.caller, workshop.queue_id, request)
