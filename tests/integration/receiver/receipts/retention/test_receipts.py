"""The receipts of `once` go with their history, and never earlier."""

from datetime import timedelta

import pytest

from orbit.mysql.errors import NotCommitted
from orbit.mysql.pool import LanePool
from orbit.sdk import ForgetKeys
from receiver.core.config.retention import Retention
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.retention.retention import RetentionJob
from receiver.receipts.records.histories import PAGE_SIZE
from receiver.receipts.retention import receipts
from tests.integration.receiver.core.commands.test_rows_examined import examined
from tests.integration.receiver.dashboard.test_cost import copy_row
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.receipt_jobs import book, load, working
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

NOTHING = Retention(finished=timedelta(0), failed=timedelta(0))
ONLY_FAILED = Retention(finished=timedelta(0), failed=timedelta(days=1))
SUCCESSOR = "LOCATE('lineage', request)"


async def kept(desk):
    """Return Celery's id, or else the key, of each history with receipts."""
    rows = await sql(desk.dsn, "SELECT DISTINCT celery_id, task_key FROM receiver_receipts")
    return sorted(celery_id or key for celery_id, key in rows)


async def kept_after(desk, retention, lanes=None):
    async with desk.connect() as (settings, client, *_):
        await RetentionJob(client, lanes or desk.lanes, settings, Fence(settings.scope).check).run_once(retention)
    return await kept(desk)


@pytest.fixture
def settled(desk, platform_dsn):
    """Wait until so many steps have run, and nothing is under way but the retries that no worker serves."""
    in_orbit = (
        "SELECT 1 FROM deliveries WHERE subscription_id = %s AND state <> 'ACKED' UNION ALL SELECT 1 FROM tasks"
        " WHERE queue_id = %s AND state IN ('WAITING', 'LEASED', 'RUNNING') AND NOT LOCATE('unserved', payload)"
    )

    async def is_idle():
        sent = await sql(desk.dsn, "SELECT state FROM receiver_outbox")
        busy = await sql(platform_dsn, in_orbit, desk.settings.subscription_id, desk.settings.credentials.queue_id)
        return (
            not busy and ("waiting",) not in sent and sent == await sql(desk.dsn, "SELECT state FROM receiver_outbox")
        )

    async def wait(steps):
        await eventually(desk.notes, lambda notes: len(notes) == steps)
        await eventually(is_idle, bool)

    return wait


async def test_receipts_stay_while_a_run_can_follow_and_go_before_their_key_is_free(desk, settled):
    await desk.send(**{then: load.s(then, then) for then in ("fail", "crash", "retry")})
    await desk.commit(book.statement("keyed", key="keyed"))
    async with working(desk), desk.connect() as (_, client, *_):
        await client.submit("receipts.book", "direct", key="direct")  # like a schedule's task, it has no outbox row
        await settled(5)
        await desk.send(crash=load.s("same id"))
        await settled(6)
        assert len(await kept_after(desk, Retention(timedelta(hours=1), timedelta(days=1)))) == 6
        assert await kept_after(desk, ONLY_FAILED) == ["crash", "fail", "retry"]

        desk.broken.unlink()
        await desk.press((await desk.open("task?id=fail")).link("Retry"))
        await client.forget_keys(client.credentials.queue_id, ForgetKeys(key="keyed"))
        await desk.commit(book.statement("keyed", key="keyed"))
        await settled(7)
    assert await desk.notes() == ["crash", "direct", "fail", "keyed", "keyed", "retry", "same id"]
    assert await kept_after(desk, ONLY_FAILED) == await kept_after(desk, NOTHING) == ["crash", "retry"]


@pytest.mark.long
async def test_a_successor_keeps_them_when_orbit_has_removed_the_first_run(desk, settled, platform_dsn, monkeypatch):
    monkeypatch.setattr(receipts, "RELAYED_WITHIN", timedelta(days=-1))  # as if the successor was submitted late
    await desk.send(retry=load.s("retry", "retry", "x" * 400_000))
    async with working(desk):
        await settled(1)
    ((task_id,),) = await sql(desk.dsn, f"SELECT task_id FROM receiver_outbox WHERE {SUCCESSOR}")
    # Orbit does not link the two runs now, as after a retry that was reported as a success.
    await sql(platform_dsn, "UPDATE tasks SET payload_version = 'other' WHERE task_id = %s", task_id)
    assert await kept_after(desk, NOTHING) == ["retry"]
    queue_id = desk.settings.credentials.queue_id
    assert await sql(platform_dsn, "SELECT task_id FROM tasks WHERE queue_id = %s", queue_id) == [(task_id,)]

    for table, column in (("events", "task_id"), ("operations", "resource_id"), ("tasks", "task_id")):
        await sql(platform_dsn, f"DELETE FROM {table} WHERE {column} = %s", task_id)
    for state in ("submitted", "waiting", "refused"):  # the first means that Orbit has lost it
        await sql(desk.dsn, f"UPDATE receiver_outbox SET state = '{state}' WHERE {SUCCESSOR}")
        assert await kept_after(desk, NOTHING) == ["retry"], state
        assert await sql(desk.dsn, "SELECT COUNT(*) FROM receiver_outbox") == [(2,)]

    await sql(desk.dsn, f"UPDATE receiver_outbox SET state = 'discarded' WHERE {SUCCESSOR}")
    assert await kept_after(desk, NOTHING) == []
    assert await sql(desk.dsn, "SELECT 1 FROM receiver_outbox UNION ALL SELECT 1 FROM receiver_task_views") == []


@pytest.mark.long
async def test_a_result_that_is_not_stored_keeps_them(desk):
    async with working(desk):
        await sql(desk.dsn, "ALTER TABLE receiver_task_views ADD CONSTRAINT poison CHECK (state = '')")
        await desk.commit(book.statement("keyed", key="keyed"))
        await eventually(lambda: desk.task("keyed"), lambda task: task.facts.run and task.facts.run.delivery)
        assert await kept_after(desk, NOTHING) == ["keyed"]


@pytest.mark.long
async def test_a_long_history_is_not_read_while_it_stays(desk, settled):
    await desk.send(fail=load.s("fail", "fail"))
    async with working(desk):
        await settled(1)
    await copy_row(desk, "receiver_receipts", "step REGEXP '^[0-9a-f]{32}$'", range(10 * PAGE_SIZE), step="n")
    reads = {}
    async with examined(desk.dsn, reads, "pass", (" receiver_receipts",)):
        assert await kept_after(desk, ONLY_FAILED) == ["fail"]
    assert reads["pass"] < 6 * PAGE_SIZE
    assert await kept_after(desk, NOTHING) == []


@pytest.mark.long
async def test_prune_removes_them_if_its_account_may(desk, settled, ran, receiver):
    await desk.send(done=load.s("done"), fail=load.s("fail", "fail"), retry=load.s("retry", "retry"))
    async with working(desk):
        await settled(3)
    for table, time in (("receipts", "written_at"), ("task_views", "updated_at"), ("outbox", "due_at")):
        # An id begins with its time.
        older = f"task_id = INSERT(task_id, 1, 2, '00'), {time} = {time} - INTERVAL 3 DAY"
        await sql(desk.dsn, f"UPDATE receiver_{table} SET {older}")
    prune = ("prune", "--older-than", "2d")
    denied = await ran.one(*prune, variables=desk.variables | {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.run.render()})
    assert (denied.code, "receiver_receipts" in str(denied.said), len(await kept(desk))) == (0, True, 3)
    assert "removed_outbox_rows=1" in (await ran.one(*prune, variables=desk.variables)).out
    assert await kept(desk) == ["fail", "retry"]


@pytest.mark.long
async def test_only_those_who_use_once_need_delete_on_its_table(desk, settled, receiver):
    account = receiver.dsns.run
    for (table,) in await sql(desk.dsn, "SHOW TABLES"):
        if table != "receiver_receipts":
            await sql(desk.dsn, f"GRANT DELETE ON `{table}` TO %s", account.user)
    async with working(desk), LanePool(account, 2, name="test") as lanes:
        assert await kept_after(desk, NOTHING, lanes) == []
        await desk.commit(book.statement("keyed", key="keyed"))
        await settled(1)
        with pytest.raises(RepairRefused, match="lacks DELETE on receiver_receipts"):
            await kept_after(desk, NOTHING, lanes)
    assert await sql(desk.dsn, "SELECT operation_key FROM receiver_outbox") == [("keyed",)]


@pytest.mark.long
async def test_no_key_is_freed_while_its_receipts_cannot_be_read(desk, settled, ran, receiver):
    account = receiver.dsns.run
    await sql(desk.dsn, "REVOKE ALL PRIVILEGES, GRANT OPTION FROM %s", account.user)
    for (table,) in await sql(desk.dsn, "SHOW TABLES"):
        if table != "receiver_receipts":
            await sql(desk.dsn, f"GRANT SELECT, INSERT, UPDATE, DELETE ON `{table}` TO %s", account.user)
    async with working(desk), LanePool(account, 2, name="test") as lanes:
        await desk.commit(book.statement("keyed", key="keyed"))
        await settled(1)
        with pytest.raises(NotCommitted, match="1142"):
            await kept_after(desk, NOTHING, lanes)
        variables = desk.variables | {"ORBIT_RECEIVER_DSN": account.render()}
        pruned = await ran.one("prune", "--older-than", "2d", variables=variables)
        assert (pruned.code, "receiver_receipts" in str(pruned.said)) == (1, True)
        assert await sql(desk.dsn, "SELECT operation_key FROM receiver_outbox") == [("keyed",)]
