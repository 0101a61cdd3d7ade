"""An operation key is recognised after retention has removed its task, until somebody has it forgotten."""

import asyncio
import hashlib
import uuid
from functools import partial

import pytest

from orbit.protocol.http.removal import ForgetKeys, RemoveTasks
from orbit.protocol.json.values import new_id
from orbit.protocol.keys import ARGUMENTS_LABEL
from orbit.sdk import CreateSubscription, EventType, HTTPError, OrbitClient, TaskSubmitted
from orbit.sdk.submission import task_of
from orbit.server.services import kept_keys, retention
from tests.support.database.admin import sql
from tests.support.platform.clients import saved
from tests.support.processes.waiting import eventually

pytestmark = pytest.mark.oceanbase


class Shop:
    def __init__(self, client, dsn):
        self.client, self.dsn, self.queue_id = client, dsn, client.credentials.queue_id

    def task(self, payload=1, **options):
        return task_of(self.queue_id, "pay", payload, **options)

    async def end(self, task_id, state="SUCCEEDED"):
        await sql(self.dsn, "UPDATE tasks SET state = %s WHERE task_id = %s", state, task_id)

    async def ended(self, key, state="SUCCEEDED", **options):
        task_id = (await self.client.submit("pay", 1, key=key, **options)).task_id
        await self.end(task_id, state)
        return task_id

    async def remove(self):
        now = (await self.client.get_removal(self.queue_id)).now
        request = RemoveTasks(finished_before=now, failed_before=now)
        while after := (await self.client.remove_tasks(self.queue_id, request)).next:
            request = RemoveTasks(finished_before=now, failed_before=now, after=after)

    async def count(self, table):
        ((count,),) = await sql(self.dsn, f"SELECT COUNT(*) FROM {table} WHERE queue_id = %s", self.queue_id)
        return count

    async def removed(self, key, task):
        with pytest.raises(HTTPError) as caught:
            await self.client.submit_task(key, task)
        assert (caught.value.status, caught.value.code) == (410, "TASK_REMOVED")
        return caught.value.removed


@pytest.fixture
async def shop(tmp_path, node, credentials, platform_dsn):
    async with OrbitClient(node.base_url, saved(tmp_path / "credentials.json", credentials)) as client:
        yield Shop(client, platform_dsn)


async def test_submit_only_returns_a_removed_task_that_has_done_this_work(shop):
    paid = await shop.ended("paid")
    await shop.ended("declined", "FAILED")
    await shop.remove()

    again = await shop.client.submit("pay", 1, key="paid", priority=3)

    assert (again.task_id, again.created) == (paid, False)
    with pytest.raises(HTTPError, match="NOT_FOUND"):
        await again.result(timeout=30)
    for key, payload in (("paid", 2), ("declined", 1)):
        with pytest.raises(HTTPError, match="TASK_REMOVED"):
            await shop.client.submit("pay", payload, key=key)
    assert await shop.count("tasks") == 0


async def test_only_the_keys_that_we_made_up_are_not_kept(shop):
    given = [new_id(), uuid.uuid4().hex, hashlib.sha256(b"order").hexdigest()[:32]]
    for key in (None, *given):
        await shop.ended(key)
    await shop.remove()
    assert (await shop.count("tasks"), await shop.count("kept_keys")) == (0, len(given))


async def test_each_entry_of_a_batch_gets_its_own_answer(shop):
    paid = await shop.ended("paid")
    await shop.remove()
    running = await shop.client.submit("pay", 1, key="running")

    keys = ("new", "paid", "running", "newer", "paid")
    for is_first in (True, False):
        new, removed, known, newer, twice = await shop.client.submit_many((key, shop.task()) for key in keys)
        assert (new.created, newer.created, known.task.task_id) == (is_first, is_first, running.task_id)
        assert removed.removed.task_id == twice.removed.task_id == paid
    assert await shop.count("tasks") == 3


async def test_a_key_counts_as_done_by_its_retry(shop, monkeypatch):
    monkeypatch.setattr(retention, "BATCH", 1)
    failed = await shop.ended("mended", "FAILED")
    await shop.end((await shop.client.retry_task(new_id(), failed)).task.task_id)
    await shop.remove()
    assert (await shop.removed("mended", shop.task())).succeeded


async def test_a_success_whose_result_was_discarded_is_not_done(shop):
    request = CreateSubscription(queue_id=shop.queue_id, event_types=[EventType.CANCELLED])
    subscription = await shop.client.create_subscription(new_id(), request)
    handle = await shop.client.submit("pay", 1, key="given-up")
    await handle.cancel()
    await shop.end(handle.task_id)
    discard = "UPDATE deliveries SET state = 'DISCARDED' WHERE subscription_id = %s"
    await sql(shop.dsn, discard, subscription.subscription_id)
    await shop.remove()
    assert not (await shop.removed("given-up", shop.task())).succeeded


async def test_ciphertexts_are_compared_by_their_digests_across_a_change_of_keys(shop):
    await shop.ended("secret", labels={ARGUMENTS_LABEL: "old"})
    await shop.remove()
    for digests, is_same in (("new old", True), ("other", False)):
        task = shop.task("another ciphertext", labels={ARGUMENTS_LABEL: digests})
        assert (await shop.removed("secret", task)).same_payload is is_same


async def test_the_key_of_a_schedules_run_is_kept(shop):
    await shop.client.schedule("nightly", "pay", 1, cron="0 0 1 1 *")
    await shop.end((await shop.client.run_schedule("first-run", "nightly")).task.task_id)
    await shop.remove()
    with pytest.raises(HTTPError, match="TASK_REMOVED"):
        await shop.client.run_schedule("first-run", "nightly")
    assert await shop.count("tasks") == 0


async def test_the_key_of_a_backfill_is_kept(shop):
    await shop.ended("nightly@2026-01-01T00:00:00Z")
    await shop.remove()
    assert (await shop.removed("nightly@2026-01-01T00:00:00Z", shop.task())).succeeded


async def test_a_submission_that_waits_for_the_removal_finds_the_key(shop, monkeypatch):
    await shop.ended("paid")
    remove_tasks, repeated = retention._remove_tasks, []
    inserting = (
        "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'INSERT INTO %%oper%%'"
    )

    async def submit_before_commit(*arguments):
        removed = await remove_tasks(*arguments)
        repeated.append(asyncio.create_task(shop.client.submit("pay", 1, key="paid")))
        await eventually(lambda: sql(shop.dsn, inserting))
        return removed

    monkeypatch.setattr(retention, "_remove_tasks", submit_before_commit)
    await shop.remove()

    assert (await repeated[0]).created is False
    assert await shop.count("tasks") == 0


async def test_forgetting_by_age_goes_through_all_pages_and_spares_other_queues(shop, monkeypatch):
    monkeypatch.setattr(kept_keys, "PAGE", 2)
    keys = [f"order-{number}" for number in range(3)]
    for key in keys:
        await shop.ended(key)
    await shop.remove()
    foreign = new_id()
    await sql(
        shop.dsn, "INSERT INTO kept_keys VALUES (%s, '', %s, %s, 1, '2020-01-01', NULL)", foreign, foreign, foreign
    )

    request = ForgetKeys(submitted_before=(await shop.client.get_removal(shop.queue_id)).now)
    while after := (await shop.client.forget_keys(shop.queue_id, request)).next:
        request = ForgetKeys(submitted_before=request.submitted_before, after=after)

    answers = await shop.client.submit_many((key, shop.task()) for key in keys)
    assert all(isinstance(answer, TaskSubmitted) and answer.created for answer in answers)
    assert await sql(shop.dsn, "SELECT 1 FROM kept_keys WHERE queue_id = %s", foreign)
    with pytest.raises(HTTPError, match="INVALID_ARGUMENT"):
        await shop.client.forget_keys(shop.queue_id, ForgetKeys())


async def fired(shop, *days):
    """Let the schedule `nightly` run on these days of January 2020, and delete it."""
    for day in days:
        await shop.client.schedule("nightly", "pay", 1, every_s=10_000_000)
        # With an interval of 1,000 years, the day is the only occurrence that is due.
        due = "UPDATE schedules SET every_ms = 31536e9, next_at = %s, due_at = next_at WHERE queue_id = %s"
        await sql(shop.dsn, due, f"2020-01-{day:02}", shop.queue_id)
        query = "SELECT task_id FROM tasks WHERE queue_id = %s AND operation_key = %s"
        ((task_id,),) = await eventually(partial(sql, shop.dsn, query, shop.queue_id, on(day)))
        await shop.end(task_id)
        await shop.client.delete_schedule("nightly")


def on(day, name="nightly"):
    return f"{name}@2020-01-{day:02}T00:00:00Z"


async def is_refused(shop, key):
    try:
        await shop.client.submit("pay", 1, key=key)
    except HTTPError as error:
        if error.code != "TASK_REMOVED":
            raise
        return True
    return False


async def test_a_backfill_is_refused_among_the_removed_tasks_of_its_schedule(shop):
    for days in ((4,), (2, 3), (6,)):
        await fired(shop, *days)
        await shop.remove()
    assert await shop.count("kept_keys") == 1
    assert [day for day in range(1, 8) if await is_refused(shop, on(day))] == [2, 3, 4, 5, 6]
    assert not await is_refused(shop, on(3, "weekly"))
    assert await shop.count("tasks") == 3


async def test_a_backfill_finds_a_task_that_has_outlasted_its_neighbours(shop):
    await fired(shop, 1, 2, 3)
    await shop.end((await shop.client.submit("pay", 1, key=on(2))).task_id, "NEEDS_REVIEW")
    await shop.remove()
    assert (await shop.client.submit("pay", 1, key=on(2))).created is False


async def test_removed_backfills_leave_the_times_between_them_free(shop):
    for day in (1, 3):
        await shop.ended(on(day))
    await shop.remove()
    assert (await shop.client.submit("pay", 1, key=on(2))).created


async def test_forgetting_an_occurrence_lets_it_alone_run_and_only_once(shop):
    await fired(shop, 1, 3)
    await shop.remove()

    async def forget(day, **options):
        return (await shop.client.forget_keys(shop.queue_id, ForgetKeys(key=on(day), **options))).forgotten

    assert (await forget(2, dry_run=True), await is_refused(shop, on(2))) == (1, True)
    assert [await forget(day) for day in (2, 2, 4)] == [1, 0, 0]
    await shop.ended(on(2))
    await shop.remove()
    assert (await shop.client.submit("pay", 1, key=on(2))).created is False
    assert [await is_refused(shop, on(day)) for day in (1, 3)] == [True, True]


async def test_forgetting_by_age_frees_a_schedule_once_its_last_removed_task_is_that_old(shop):
    await fired(shop, 1, 3)
    await shop.remove()
    for day, stays in ((2, True), (4, False)):
        await shop.client.forget_keys(shop.queue_id, ForgetKeys(submitted_before=on(day).partition("@")[2]))
        assert await is_refused(shop, on(3)) is stays
