"""The removal of `first_time`'s messages: only by their own period, and never in the application's way."""

import asyncio
from datetime import timedelta
from functools import partial

import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from receiver.receipts.records import messages as first_time_sql
from receiver.receipts.retention import messages
from receiver.receipts.retention.cleaner import remove_messages
from receiver.receipts.retention.messages import BATCH_SIZE, OldMessages
from tests.integration.receiver.core.commands.test_rows_examined import examined
from tests.support.database import admin
from tests.support.database.binlog import transaction_sizes
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

MONTH = timedelta(days=30)


async def add(receiver, **days_by_key):
    for key, days in days_by_key.items():
        await receiver.sql(
            "INSERT INTO receiver_messages VALUES ('bank', %s, NULL, UTC_TIMESTAMP(6) - INTERVAL %s DAY)", key, days
        )


async def add_many(receiver, source, count, days):
    """Each time comes three times."""
    await receiver.sql(
        "INSERT /*+ SET_VAR(cte_max_recursion_depth = 100000) */ INTO receiver_messages"
        " WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)"
        " SELECT %s, n, NULL, UTC_TIMESTAMP(6) - INTERVAL %s DAY - INTERVAL n DIV 3 SECOND FROM numbers",
        *(count, source, days),
    )


async def left(receiver):
    return {row["message_key"] for row in await receiver.sql("SELECT message_key FROM receiver_messages")}


async def remove(dsn):
    async with Lane(dsn, name="test") as lane:
        return await OldMessages(lane, MONTH).remove(partial(lane.run, budget_s=30))


def insert(key):
    values = {"source_hex": f"'{b'bank'.hex()}'", "key_hex": f"'{key.encode().hex()}'", "content": "NULL"}
    return first_time_sql.INSERT % values


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)


async def test_the_command_only_needs_the_database_and_an_account_that_may_delete(receiver):
    await add(receiver, old=36, young=34)
    prune, reading = "prune --messages --older-than 35d", {"ORBIT_RECEIVER_DSN": receiver.dsns.run.render()}
    counted, denied, forgotten = await ran(f"{prune} --dry-run", prune, "prune --older-than 1d", variables=reading)
    assert counted[:3] == (0, "would_remove_messages=1\n", [])
    assert (denied.code, "DELETE on receiver_messages" in denied.said[0]) == (1, True)
    assert (forgotten.code, "--messages" in forgotten.said[0]) == (2, True)

    deleting = reading | {"ORBIT_RECEIVER_PRUNE_DSN": receiver.dsns.admin.render()}
    both, removed = await ran(f"{prune} --tasks", prune, variables=deleting)
    assert (both.code, removed[:3]) == (2, (0, "removed_messages=1\n", []))
    assert await left(receiver) == {"young"}


@pytest.mark.long
async def test_a_worker_removes_messages_by_their_own_period(receiver, variables):
    await add(receiver, old=36, young=34)
    variables |= {"ORBIT_RECEIVER_PRUNE_DSN": variables["ORBIT_RECEIVER_DSN"], "RECEIVER_RETENTION": "1d"}
    answers = await ran("init --subscribe", "prune --older-than 1d --tasks", variables=variables)
    assert ([answer.code for answer in answers], await left(receiver)) == ([0, 0], {"old", "young"})

    variables["RECEIVER_MESSAGE_RETENTION"] = "35d"
    async with ReceiverProcess("work", "tests.support.receiver.apps.jobs:app", variables=variables) as worker:
        await worker.logged(message("old messages removed"), within_s=120)
    assert await left(receiver) == {"young"}


async def test_without_a_period_of_their_own_messages_stay(receiver, variables):
    await add(receiver, old=36, ancient=3600)
    settings = load_consume_settings(variables | {"RECEIVER_RETENTION": "7d"})
    async with OrbitClient.from_environment(variables) as client, LanePool(settings.dsn, 2, name="test") as lanes:
        await remove_messages(RetentionJob(client, lanes, settings, Fence(settings.scope).check))
    assert await left(receiver) == {"old", "ancient"}


async def test_a_worker_only_needs_delete_once_a_message_is_old(receiver, variables):
    async def remove_as_worker(**chosen):
        given = {"ORBIT_RECEIVER_DSN": run.render(), "RECEIVER_RETENTION": "7d"} | chosen
        settings = load_consume_settings(variables | given)
        async with OrbitClient.from_environment(variables) as client, LanePool(run, 2, name="test") as lanes:
            await remove_messages(RetentionJob(client, lanes, settings, Fence(settings.scope).check))

    run = receiver.dsns.run
    await add(receiver, young=34)
    await remove_as_worker(RECEIVER_MESSAGE_RETENTION="35d")
    with pytest.raises(RepairRefused, match="DELETE on receiver_messages"):
        await remove_as_worker(RECEIVER_MESSAGE_RETENTION="30d")


@pytest.mark.parametrize("level", ["READ-COMMITTED", "REPEATABLE-READ"])
async def test_what_an_open_transaction_has_locked_is_left_for_the_next_time(receiver, level):
    await add(receiver, in_index=50, a=40, copied=40, d=40)
    async with admin.session(receiver.dsns.admin) as application:
        await application.sql(f"SET SESSION transaction_isolation = '{level}'")
        await application.sql("BEGIN")
        await application.sql("SELECT 1 FROM receiver_messages FORCE INDEX (by_time) LIMIT 1 FOR SHARE")
        await application.sql(insert("b"))
        with pytest.raises(Exception, match="1062"):
            await application.sql(insert("copied"))
        assert await remove(receiver.dsns.admin) == 2
        await application.sql("COMMIT")
    assert await left(receiver) == {"in_index", "b", "copied"}
    assert (await remove(receiver.dsns.admin), await left(receiver)) == (2, {"b"})


@pytest.mark.parametrize("level", ["READ-COMMITTED", "REPEATABLE-READ"])
async def test_an_open_batch_holds_up_no_new_message_and_no_copy_of_a_young_one(receiver, level):
    await add(receiver, b=40, d=40, young=1)
    deleted, finish = asyncio.Event(), asyncio.Event()

    async def commit_late(work):
        async def held(tx):
            done = await work(tx)
            deleted.set()
            await finish.wait()
            return done

        return await lane.run(held, budget_s=60)

    async with Lane(receiver.dsns.admin, name="test") as lane, admin.session(receiver.dsns.admin) as application:
        await application.sql(f"SET SESSION transaction_isolation = '{level}', innodb_lock_wait_timeout = 1")
        async with asyncio.TaskGroup() as tasks:
            removing = tasks.create_task(OldMessages(lane, MONTH).remove(commit_late))
            await deleted.wait()
            await application.sql("BEGIN")
            for key in "ace":
                await application.sql(insert(key))
            with pytest.raises(Exception, match="1062"):
                await application.sql(insert("young"))
            await application.sql("COMMIT")
            finish.set()
    assert (removing.result(), await left(receiver)) == (2, {"a", "c", "e", "young"})


@pytest.mark.long
async def test_the_work_follows_the_old_rows_in_small_transactions(receiver, monkeypatch):
    monkeypatch.setattr(messages, "COUNTED_AT_ONCE", 100)
    old, dsn, reads = 3 * BATCH_SIZE + 1, receiver.dsns.admin, {}
    await add_many(receiver, "old", old, days=40)
    await add_many(receiver, "young", 30 * BATCH_SIZE, days=1)
    async with Lane(dsn, name="test") as lane, examined(dsn, reads, "count", (" receiver_messages",)):
        assert await OldMessages(lane, MONTH).count() == old
    assert reads["count"] < 5 * old
    async with transaction_sizes(dsn) as sizes, examined(dsn, reads, "removal", (" receiver_messages",)):
        assert await remove(dsn) == old
    assert (len(sizes), len(await left(receiver))) == (4, 30 * BATCH_SIZE)
    assert reads["removal"] < BATCH_SIZE  # the searches are repeated afterwards, when only young rows are left


async def test_keys_that_only_look_alike_stay(receiver):
    await add(receiver, **{"é%s": 40, "É%s": 1, "é%s ": 1, "e%s": 1})
    assert (await remove(receiver.dsns.admin), await left(receiver)) == (1, {"É%s", "é%s ", "e%s"})
