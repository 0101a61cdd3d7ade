"""A task and its retries are one history, which retention removes as a whole, in transactions of a bounded size."""

import json
from dataclasses import replace
from datetime import timedelta

import pytest
from msgspec import UNSET

from orbit.mysql.pool import LanePool
from orbit.protocol.http.removal import RemoveTasks
from orbit.protocol.json.values import format_time, new_id, parse_time
from orbit.protocol.worker.attempt import Outcome
from orbit.server.services import names, removal, retention
from orbit.server.services.retention import Retention
from orbit.server.services.tasks import recovery
from tests.support.database import admin
from tests.support.database.binlog import transaction_sizes
from tests.support.platform.workshop import Workshop

ENDS = {
    "ok": ("SUCCEEDED", None),
    "failed": ("FAILED", "NO"),
    "review": ("NEEDS_REVIEW", "LOST"),
    "cancelled": ("CANCELLED", "CANCEL_REQUESTED"),
    "continued": ("CANCELLED", "CELERY_RETRY"),
    "running": ("RUNNING", None),
    "waiting": ("WAITING", None),
}
MIB = 1024 * 1024


class Story:
    """Makes tasks with given ends, and lets days pass."""

    def __init__(self, workshop):
        self.workshop = workshop

    async def send(self, end, celery_id=None):
        celery = {"payload_version": "celery", "labels": {"id": celery_id}} if celery_id else {}
        return await self.end(await self.workshop.submit(**celery), end)

    async def retry(self, task_id, end):
        accepted = await recovery.retry(self.workshop.platform, self.workshop.caller, new_id(), task_id)
        return await self.end(accepted.task.task_id, end)

    async def end(self, task_id, end):
        state, code = ENDS[end]
        change = "UPDATE tasks SET state = :state, error_code = :code WHERE task_id = :id"
        await self.workshop.sql(change, state=state, code=code, id=task_id)
        return task_id

    async def tell(self, steps):
        """The first task, then `>end` for a person's retry of the last one, and `end` for another one with its id."""
        task_ids = []
        for step in steps.split():
            made = self.retry(task_ids[-1], step[1:]) if step.startswith(">") else self.send(step, "the-id")
            task_ids.append(await made)
        return task_ids

    async def wait(self, days):
        change = "UPDATE tasks SET updated_at = updated_at - INTERVAL :days DAY WHERE queue_id = :id"
        await self.workshop.sql(change, days=days, id=self.workshop.queue_id)

    async def left(self):
        rows = await self.workshop.sql("SELECT task_id FROM tasks WHERE queue_id = :id", id=self.workshop.queue_id)
        return {task_id for (task_id,) in rows}

    async def removing(self):
        """Send the requests of a worker with the default retention, and yield after each."""
        asker = (self.workshop.platform, self.workshop.caller, self.workshop.queue_id)
        now, after = parse_time((await removal.status(*asker)).now, "now"), UNSET
        times = {"finished_before": format_time(now - timedelta(7)), "failed_before": format_time(now - timedelta(30))}
        while (after := (await removal.remove(*asker, RemoveTasks(**times, after=after))).next) is not UNSET:
            yield

    async def left_after(self, days):
        if days:
            await self.wait(days)
        async for _ in self.removing():
            pass
        return await self.left()

    async def keep_days(self, days):
        workshop = self.workshop
        await workshop.platform.pool.run(lambda tx: names.set_retention(tx, workshop.queue_id, days), budget_s=10)


@pytest.fixture
async def story(node, platform_dsn):
    made = Story(await Workshop.open(node.platform, platform_dsn))
    yield made
    await made.keep_days(None)


@pytest.mark.parametrize(
    ("steps", "days"),
    [
        ("failed >ok", 7),
        ("review >ok", 7),
        ("failed >review >cancelled >ok", 7),
        ("continued continued ok", 7),
        ("continued failed >continued ok", 7),
        ("continued cancelled", 7),
        ("continued continued failed", 30),
        ("failed >cancelled", 30),
        ("review >failed", 30),
        ("failed ok", 30),  # the application has used the id again
        ("continued", 30),
        ("failed >review", None),
        ("failed >waiting", None),
        ("review >running", None),
        ("continued continued waiting", None),
        ("failed >continued running", None),
    ],
)
async def test_a_history_goes_as_a_whole(story, steps, days):
    everything = set(await story.tell(steps))
    assert await story.left_after(6) == everything
    assert await story.left_after(2) == (set() if days == 7 else everything)
    assert await story.left_after(23) == (set() if days else everything)


async def test_a_history_is_as_old_as_its_newest_task(story):
    failed = await story.send("failed")
    await story.wait(29)
    retry = await story.retry(failed, "ok")
    assert await story.left_after(6) == {failed, retry}
    assert await story.left_after(2) == set()


async def test_several_retries_of_one_task_wait_for_each_other(story):
    first = await story.send("failed")
    retries = [await story.retry(first, end) for end in ("failed", "ok")]
    await story.end(retries[0], "waiting")  # earlier releases allowed two at a time
    assert await story.left_after(31) == {first, *retries}
    await story.end(retries[0], "failed")
    assert await story.left_after(0) == set()


async def test_an_id_that_is_used_again_and_again_does_not_keep_its_old_successes(story):
    await story.tell("ok continued ok")
    await story.wait(8)
    recent = await story.tell("continued ok waiting")
    assert await story.left_after(0) == set(recent)


async def test_a_review_goes_whose_retry_an_earlier_release_has_removed(story):
    review, retry = await story.tell("review >ok")
    await story.workshop.sql("DELETE FROM tasks WHERE task_id = :id", id=retry)
    assert await story.left_after(8) == {review}
    assert await story.left_after(23) == set()


async def test_the_queues_own_retention_keeps_histories_whole_too(story, monkeypatch):
    monkeypatch.setattr(retention, "PAGE", 1)
    await story.tell("continued review >failed >ok")
    failed = await story.send("failed")
    await story.wait(31)
    recent = await story.retry(failed, "ok")
    await story.keep_days(30)
    own = Retention(story.workshop.platform.pool, 10)

    assert (await own.count())[story.workshop.queue_id] == 4
    await own.run_once()
    assert await story.left() == {failed, recent}


async def test_between_two_transactions_only_the_newest_tasks_are_left_and_the_next_pass_removes_them(
    story, monkeypatch
):
    monkeypatch.setattr(retention, "BATCH", 1)
    monkeypatch.setattr(retention, "STEP_S", 0)
    task_ids = await story.tell("continued failed >review >continued ok")
    await story.wait(8)
    for count in range(1, len(task_ids) + 1):
        async for _ in story.removing():
            if task_ids[count - 1] not in await story.left():
                break  # as if the worker had died
        assert await story.left() == set(task_ids[count:])


async def test_a_locked_task_keeps_the_rest_of_its_history(story, platform_dsn, monkeypatch):
    monkeypatch.setattr(retention, "BATCH", 1)
    task_ids = await story.tell("failed >ok")
    await story.wait(8)
    async with admin.session(platform_dsn) as other:
        await other.sql("BEGIN")
        await other.sql("SELECT 1 FROM tasks WHERE task_id = %s FOR UPDATE", task_ids[0])
        assert await story.left_after(0) == set(task_ids)


async def test_a_retry_during_the_removal_keeps_its_history(story, platform_dsn):
    failed = await story.send("failed")
    await story.wait(31)
    await story.keep_days(30)
    retries = []

    class Overtaken(LanePool):
        async def run_again(self, work, **options):
            if not retries:
                retries.append(await story.retry(failed, "waiting"))
            return await super().run_again(work, **options)

    async with Overtaken(platform_dsn, 2, name="test") as pool:
        await Retention(pool, 10).run_once()
    assert await story.left() == {failed, retries[0]}


async def test_large_tasks_are_removed_in_small_transactions(story, platform_dsn, mysql):
    hand = await story.workshop.hire()
    for _ in range(6):
        await story.workshop.submit(payload=json.dumps("p" * 100_000))
        await hand.finish(await hand.run(), Outcome.SUCCEEDED, result=json.dumps("r" * 120_000))

    await story.wait(8)
    async with transaction_sizes(replace(mysql.admin, database=platform_dsn.database)) as sizes:
        assert await story.left_after(0) == set()
    assert sum(sizes) > 2 * MIB
    assert max(sizes) < 1.1 * MIB
