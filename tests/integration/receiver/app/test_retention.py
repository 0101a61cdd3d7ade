"""Retention with a separate Orbit: what goes, what stays, and that no check takes it for a loss."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec import Raw

from orbit.mysql.pool import LanePool
from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient, Resolution, ResolveTask
from receiver.core.config.retention import Retention
from receiver.core.records import event_sql
from receiver.core.records.access import RowReader
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.restore.loss import LossCheck
from receiver.core.retention import horizon, removal, sweep
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from receiver.core.setup.subscribe import with_subscription
from tests.support.database import admin
from tests.support.database.binlog import transaction_sizes
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

APP = "tests.support.receiver.apps.jobs:app"
NOTHING = Retention(finished=timedelta(0), failed=timedelta(0))
ONLY_FAILED = Retention(finished=timedelta(0), failed=timedelta(days=1))


class Site:
    """A worker that removes nothing by itself, and passes of retention that the test makes."""

    def __init__(self, variables, settings, client, lanes, shop, platform_dsn):  # noqa: F811
        self.variables, self.settings, self.client, self.lanes = variables, settings, client, lanes
        self.shop, self._platform_dsn = shop, platform_dsn

    async def run(self, **ends):
        """Run a task for each key, and wait until Orbit knows that all results are stored."""
        await self.shop.commit(*(jobs.moody.statement([end], key=key) for key, end in ends.items()))
        await eventually(self.keys, lambda keys: set(ends) <= keys["inbox"])
        await self.acknowledged()

    async def acknowledged(self, but=0):
        query = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND state <> 'ACKED'"
        await eventually(lambda: self.in_orbit(query, self.settings.subscription_id), lambda rows: len(rows) == but)

    async def in_orbit(self, query, *values):
        return await admin.sql(self._platform_dsn, query, *values)

    async def remove(self, retention):
        await RetentionJob(self.client, self.lanes, self.settings, Fence(self.settings.scope).check).run_once(retention)

    async def keys(self):
        """The keys of the tasks that each place has."""
        queue_id = self.settings.credentials.queue_id
        queries = {
            "inbox": "SELECT event->>'$.key' AS k FROM receiver_inbox",
            "views": "SELECT event->>'$.key' AS k FROM receiver_task_views LEFT JOIN receiver_inbox"
            " ON event_id = last_event_id",
            "outbox": "SELECT operation_key AS k FROM receiver_outbox",
        }
        found = {name: {row["k"] for row in await self.shop.sql(query)} for name, query in queries.items()}
        rows = await self.in_orbit("SELECT operation_key FROM tasks WHERE queue_id = %s", queue_id)
        return found | {"orbit": {key for (key,) in rows}}

    async def task_id(self, key):
        return (await self.client.find_tasks(key)).tasks[0].task_id

    async def retry(self, task_id, end):
        """Retry a task as a person does, and let the retry end in another way. Return its id."""
        await self.in_orbit("UPDATE tasks SET payload = %s WHERE task_id = %s", f'["{end}"]', task_id)
        retry = (await self.client.retry_task(new_id(), task_id)).task.task_id
        await eventually(self.views, lambda views: retry in views)
        await self.acknowledged()
        return retry

    async def views(self):
        return {row["task_id"] for row in await self.shop.sql("SELECT task_id FROM receiver_task_views")}

    async def assert_no_loss(self):
        check = LossCheck(self.client, self.lanes, self.settings.scope, self.settings.subscription_id)
        assert (await check.find_missing(), await check.permanent_losses.find()) == ([], [])


def everywhere(*keys):
    return {place: set(keys) for place in ("inbox", "views", "outbox", "orbit")}


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop):  # noqa: F811
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)
    return made | {"RECEIVER_HANDLER": APP}


@asynccontextmanager
async def working(variables):
    async with ReceiverProcess("work", variables=variables) as process:
        await process.logged(message("working"))
        yield process


@pytest.fixture
async def site(variables, shop, platform_dsn):  # noqa: F811
    async with working(variables):
        settings = await with_subscription(load_consume_settings(variables))
        async with (
            OrbitClient(settings.url, settings.credentials) as client,
            LanePool(settings.dsn, 4, name="test") as lanes,
        ):
            yield Site(variables, settings, client, lanes, shop, platform_dsn)


@pytest.fixture
def events_read(monkeypatch):
    """The old events that passes read. A pass begins exactly where the last one has ended."""
    fetch, read = RowReader.fetch, []

    async def counting(self, statement, **given):
        rows = await fetch(self, statement, **given)
        read.extend(rows if statement is event_sql.OLD_EVENTS else ())
        return rows

    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    monkeypatch.setattr(RowReader, "fetch", counting)
    return read


async def test_finished_tasks_go_first_then_failed_ones_and_a_review_stays(site, monkeypatch):
    monkeypatch.setattr(sweep, "PAGE_SIZE", 1)
    await site.run(review="raise", failed="fail", a="ok", b="ok")

    await site.remove(Retention(finished=timedelta(hours=1), failed=timedelta(days=1)))
    assert await site.keys() == everywhere("review", "failed", "a", "b")
    await asyncio.gather(site.remove(ONLY_FAILED), site.remove(ONLY_FAILED))
    assert await site.keys() == everywhere("review", "failed")
    await site.remove(NOTHING)
    assert await site.keys() == everywhere("review")
    await site.assert_no_loss()


@pytest.mark.long
async def test_a_failure_and_a_review_go_with_their_successful_retry(site, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    await site.run(mended="fail", broken="raise")
    await site.remove(ONLY_FAILED)  # later passes begin after these events
    await site.retry(await site.retry(await site.task_id("mended"), "raise"), "ok")
    review = await site.task_id("broken")
    failed_again = await site.retry(review, "fail")

    await site.remove(ONLY_FAILED)
    assert (await site.keys(), await site.views()) == (everywhere("broken"), {review, failed_again})
    await site.remove(NOTHING)
    assert await site.keys() == everywhere()
    await site.assert_no_loss()


@pytest.mark.long
async def test_a_history_whose_row_the_application_has_locked_stays_until_the_next_pass(site, receiver, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    monkeypatch.setattr(removal, "BATCH_SIZE", 1)
    await site.run(a="ok", known="fail", z="ok")
    retry = await site.retry(await site.task_id("known"), "ok")

    application = await asyncio.to_thread(engine_of(receiver.dsns.run).connect)
    try:
        await asyncio.to_thread(application.execute, jobs.moody.statement(["fail"], key="known"))
        await site.remove(ONLY_FAILED)
    finally:
        await asyncio.to_thread(application.close)
    # The row names the retry, and a failure may go before that.
    assert (await site.keys(), await site.views()) == (everywhere("known") | {"orbit": set()}, {retry})

    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_large_rows_are_removed_in_small_transactions(site, receiver):
    await site.run(**{f"large-{number}": "ok" for number in range(8)}, other="fail")
    await site.shop.sql("UPDATE receiver_task_views SET result = JSON_QUOTE(REPEAT('r', 250000))")
    await site.shop.sql("UPDATE receiver_outbox SET request = REPEAT('p', 450000), request_bytes = 450000")
    await site.shop.sql(
        "INSERT INTO receiver_quarantine (consumer_name, queue_id, delivery_id, reason, detail, event, event_sha256,"
        " times_seen, first_seen_at, last_seen_at, discarded_at) SELECT consumer_name, queue_id, task_id, 'invalid',"
        " '', result, '', 1, created_at, created_at, created_at FROM receiver_task_views"
    )

    async with transaction_sizes(receiver.dsns.admin) as sizes:
        await site.remove(NOTHING)
    assert await site.keys() == everywhere()
    assert sum(sizes) > 9 * 950_000
    assert max(sizes) < 1.1 * removal.BATCH_BYTES


@pytest.mark.long
async def test_a_task_goes_with_the_event_of_its_review_once_that_is_resolved(site, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    await site.run(review="raise")
    await site.remove(ONLY_FAILED)
    resolution = ResolveTask(outcome=Resolution.SUCCEEDED, evidence=Raw(b'"checked"'))
    await site.client.resolve_task("resolve", await site.task_id("review"), resolution)
    await eventually(lambda: site.shop.sql("SELECT 1 FROM receiver_inbox"), lambda rows: len(rows) == 2)
    await site.acknowledged()

    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_a_result_that_waited_for_a_repair_is_stored_although_later_tasks_are_gone(site, monkeypatch):
    monkeypatch.setattr(horizon, "CLOCK_MARGIN", timedelta(milliseconds=1))
    await site.shop.sql("ALTER TABLE notes ADD CONSTRAINT defect CHECK (task_key <> 'late')")
    await site.run(early="ok")
    await site.shop.commit(jobs.moody.statement(["ok"], key="late"))
    await eventually(lambda: site.shop.sql("SELECT 1 FROM receiver_failures"))
    await site.shop.commit(jobs.moody.statement(["ok"], key="later"))
    await eventually(site.keys, lambda keys: "later" in keys["inbox"])
    await site.acknowledged(but=1)

    await site.remove(NOTHING)
    assert await site.keys() == everywhere() | {"outbox": {"late"}, "orbit": {"late"}}
    await site.assert_no_loss()

    await site.shop.sql("ALTER TABLE notes DROP CONSTRAINT defect")
    await site.client.retry_failed(site.settings.subscription_id)
    await site.acknowledged()
    assert [key for key, _ in await site.shop.notes()] == ["early", "late", "later"]
    await site.remove(NOTHING)
    assert await site.keys() == everywhere()
    assert not await site.shop.sql("SELECT 1 FROM receiver_quarantine UNION SELECT 1 FROM receiver_failures")


@pytest.mark.long
async def test_a_discarded_result_counts_as_failed_also_if_orbit_was_not_told(site):
    await site.shop.sql("ALTER TABLE notes ADD CONSTRAINT defect CHECK (task_key <> 'bad')")
    await site.shop.commit(jobs.moody.statement(["ok"], key="bad"))
    await eventually(lambda: site.shop.sql("SELECT 1 FROM receiver_quarantine"))
    await site.shop.sql("UPDATE receiver_quarantine SET discarded_at = UTC_TIMESTAMP(6)")

    async def left_after(retention):
        await site.remove(retention)
        return await site.keys(), len(await site.shop.sql("SELECT 1 FROM receiver_quarantine"))

    assert await left_after(ONLY_FAILED) == (everywhere() | {"outbox": {"bad"}, "orbit": {"bad"}}, 1)
    await eventually(lambda: left_after(NOTHING), lambda left: left == (everywhere(), 0))


@pytest.mark.long
async def test_a_pass_does_not_read_the_failed_tasks_again(site, events_read):
    await site.run(**{f"failed-{number}": "fail" for number in range(20)})
    for _ in range(3):
        await site.remove(ONLY_FAILED)  # each time as a new worker
    assert len(events_read) == 20


@pytest.mark.long
async def test_what_waits_for_its_history_is_only_read_again_by_a_thorough_pass(site, events_read, monkeypatch):
    monkeypatch.setattr(sweep, "LOOK_BACK", timedelta(0))
    await site.run(first="fail")
    first = await site.task_id("first")
    failed = await site.retry(await site.retry(first, "fail"), "fail")

    remover = RetentionJob(site.client, site.lanes, site.settings, Fence(site.settings.scope).check)
    for _ in range(3):
        await remover.run_once(ONLY_FAILED)
    assert (len(events_read), len(await site.views())) == (3, 3)

    await site.retry(failed, "ok")
    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_rows_stay_while_orbit_keeps_their_task_for_another_subscription(site, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    (subscribed,) = await ran("init --subscribe", variables=site.variables | {"RECEIVER_NAME": "other"})
    assert subscribed.code == 0
    await site.run(a="ok")

    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere("a")

    await site.in_orbit(
        "UPDATE deliveries JOIN subscriptions USING (subscription_id) SET state = 'DISCARDED'"
        " WHERE queue_id = %s AND state = 'PENDING'",
        site.settings.credentials.queue_id,
    )
    await site.remove(ONLY_FAILED)
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_a_task_stays_while_its_row_may_be_submitted_again(site):
    await site.run(doubt="ok", other="ok")
    await site.shop.sql(  # as a relay leaves it that dies before it has recorded Orbit's answer
        "UPDATE receiver_outbox SET state = 'waiting', task_id = NULL, due_at = due_at + INTERVAL 1 HOUR"
        " WHERE operation_key = 'doubt'"
    )
    await site.remove(NOTHING)
    assert await site.keys() == everywhere("doubt")


@pytest.mark.long
async def test_outbox_rows_without_a_result_go_when_nothing_can_come_of_them(site):
    await site.run(done="ok")
    await site.client.pause_subscription(site.settings.subscription_id)
    await site.shop.commit(
        jobs.moody.statement(["ok"], key="delayed", delay_s=3600), jobs.moody.statement(["ok"], key="unwanted")
    )
    discard = "UPDATE deliveries SET state = 'DISCARDED' WHERE subscription_id = %s AND state = 'PENDING'"
    await site.acknowledged(but=1)
    await site.in_orbit(discard, site.settings.subscription_id)
    await eventually(lambda: site.shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'waiting'"), lambda r: not r)
    for state in ("refused", "discarded"):
        await site.shop.sql(
            "INSERT INTO receiver_outbox SELECT %s, queue_id, handler, request, request_bytes, request_sha256, trace,"
            " %s, NULL, NULL, NULL, created_at, due_at, NULL FROM receiver_outbox WHERE operation_key = 'done'",
            state,
            state,
        )

    await site.remove(ONLY_FAILED)
    assert (await site.keys())["outbox"] == {"delayed", "unwanted", "refused", "discarded"}
    await site.remove(NOTHING)
    assert (await site.keys())["outbox"] == {"delayed", "refused"}


@pytest.mark.long
async def test_nothing_is_removed_while_a_replay_can_bring_back_a_lost_result(site):
    await site.run(lost="ok")
    await site.shop.sql("DELETE FROM receiver_inbox")
    with pytest.raises(RepairRefused):
        await site.remove(NOTHING)
    assert (await site.keys())["orbit"] == {"lost"}


@pytest.mark.long
async def test_events_that_are_removed_during_a_check_are_not_missing(site, monkeypatch):
    await site.run(a="ok")
    async with OrbitClient(site.settings.url, site.settings.credentials) as slow:
        list_acknowledged = slow.list_acknowledged

        async def overtaken(*arguments):
            page = await list_acknowledged(*arguments)
            await site.remove(NOTHING)
            return page

        monkeypatch.setattr(slow, "list_acknowledged", overtaken)
        assert (
            await LossCheck(slow, site.lanes, site.settings.scope, site.settings.subscription_id).find_missing() == []
        )
    assert await site.keys() == everywhere()


@pytest.mark.long
async def test_the_start_and_doctor_name_all_that_is_missing(tmp_path, node, platform_dsn, receiver, shop):  # noqa: F811
    credentials = await fresh_credentials(platform_dsn, queue_access=False)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    variables |= {"RECEIVER_HANDLER": APP, "RECEIVER_RETENTION": "7d"}

    async with ReceiverProcess("work", variables=variables) as process:
        assert (await process.ended())[0] != 0
    (doctor,) = await ran("doctor", variables=variables)

    assert doctor.code == 1
    for said in (process.noise[-1], doctor.out):
        assert [word for word in ("queues:manage", "GRANT DELETE") if word not in said] == [], said
