"""Messages that do not fit into a payload of Orbit."""

from asyncio import to_thread
from datetime import timedelta

import pytest
from celery import chord
from kombu.exceptions import OperationalError

from orbit.mysql.pool import LanePool
from orbit.protocol.limits import Limits
from orbit.sdk import InvalidRequest, OrbitClient
from receiver.celery import joining
from receiver.core.config.retention import Retention
from receiver.core.restore.fence import Fence
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from receiver.core.setup.subscribe import with_subscription
from receiver.receipts.values import VALUE_BYTES
from receiver.testing import run_tasks, submitted
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import large_value_jobs as jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

MIB = 1024 * 1024
LONGEST_RETURNED = VALUE_BYTES - len('""')
TEXT = "结果 '\\\" %s :name \U0001f600" * 20_000


@pytest.fixture(autouse=True)
def sender(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)


async def run(shop):
    return [(one.handler, one.error_code) for one in await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)]


async def lengths(shop):
    return sorted(int(said) for _, said in await shop.notes())


async def stored(shop):
    return len(await shop.sql("SELECT DISTINCT sha256 FROM receiver_bodies"))


@pytest.mark.parametrize("serializer", ["json", "pickle"])
async def test_a_value_is_whole_after_a_retry_and_in_the_next_step(shop, serializer):
    result = await to_thread(jobs.echo.s(TEXT, retries=1).set(serializer=serializer) | jobs.measure.s())
    assert await run(shop) == [("celery.large", "CELERY_RETRY"), ("celery.large", None), ("celery.large", None)]
    assert (result.parent.result == TEXT, await lengths(shop)) == (True, [len(TEXT)])


async def test_a_chord_gets_all_results(shop):
    await to_thread(chord([jobs.echo.s("x" * 200_000) for _ in range(3)]), jobs.measure.s())
    await run(shop)
    assert (await lengths(shop), await stored(shop)) == ([3], 1)


async def test_a_task_with_exactly_once_can_take_send_and_return_large_values(shop):
    await to_thread(jobs.export.s(LONGEST_RETURNED, TEXT) | jobs.measure.s())
    await run(shop)
    assert await lengths(shop) == [LONGEST_RETURNED, LONGEST_RETURNED + 1]


@pytest.mark.long
async def test_but_it_cannot_return_more_than_a_receipt_holds(shop):
    result = await to_thread(jobs.export.delay, LONGEST_RETURNED + 1)
    assert await run(shop) == [("large.export", "TASK_RAISED")]
    assert f"more than {VALUE_BYTES} bytes" in str(await to_thread(lambda: result.result))


async def test_a_message_commits_with_its_session(shop):
    def send():
        with engine_of(shop.run_dsn).connect() as connection, joining(connection):
            jobs.measure.delay(TEXT * 2)
            connection.rollback()
            jobs.measure.delay(TEXT)
            connection.commit()

    await to_thread(send)
    await run(shop)
    assert (await lengths(shop), await stored(shop)) == ([len(TEXT)], 1)


async def test_without_a_transaction_no_message_stays_without_its_task(shop, receiver):
    await receiver.sql("DROP TABLE receiver_outbox")
    with pytest.raises(OperationalError):
        await to_thread(jobs.measure.delay, TEXT)
    assert await stored(shop) == 0


@pytest.mark.parametrize("damage", ["DELETE FROM receiver_bodies", "UPDATE receiver_bodies SET content = '{}'"])
async def test_a_task_without_its_message_fails_for_celery_too(shop, receiver, damage):
    result = await to_thread(jobs.measure.delay, TEXT)
    await receiver.sql(damage)
    assert await run(shop) == [("celery.large", "MESSAGE_MISSING"), ("celery.announce-large", None)]
    assert (result.state, "MESSAGE_MISSING" in str(result.result)) == ("FAILURE", True)


async def test_a_sender_without_the_table_is_told_to_migrate(shop, receiver):
    await receiver.sql("DROP TABLE receiver_bodies")
    with pytest.raises(OperationalError, match="receiver migrate"):
        await to_thread(jobs.measure.delay, TEXT)
    assert await shop.sql("SELECT 1 FROM receiver_outbox") == []


@pytest.fixture
async def variables(tmp_path, node, credentials, receiver):
    """Those of a running worker with child processes."""
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)
    made["RECEIVER_HANDLER"] = f"{jobs.__name__}:app"
    async with ReceiverProcess("work", variables=made) as process:
        await process.logged(message("working"))
        yield made


async def ends(shop, count):
    query = "SELECT event->>'$.handler' AS name, event->>'$.state' AS state FROM receiver_inbox"
    rows = await eventually(lambda: shop.sql(query), lambda rows: len(rows) == count)
    return sorted((row["name"], row["state"]) for row in rows)


@pytest.mark.long
@pytest.mark.usefixtures("variables")
async def test_the_limit_is_16_mib(shop):
    with pytest.raises(InvalidRequest, match=r"large\.measure"):
        await to_thread(jobs.measure.delay, "x" * 16 * MIB)
    await to_thread(jobs.measure.delay, "x" * (16 * MIB - 100))
    assert await eventually(lambda: lengths(shop)) == [16 * MIB - 100]


@pytest.mark.long
@pytest.mark.usefixtures("variables")
async def test_a_crash_is_announced_on_both_sides_of_the_limit_of_a_payload(shop):
    await to_thread(jobs.crash.delay, "x" * 10_000)
    room = Limits().payload_bytes - len((await submitted(dsn=shop.dsn))[0].task.payload)
    for length in range(10_000 + room - 80, 10_000 + room + 41, 40):
        await to_thread(jobs.crash.delay, "x" * length)
    found = await ends(shop, 10)
    announced = found.count(("celery.announce-large", "SUCCEEDED"))
    assert announced > found.count(("celery.large", "NEEDS_REVIEW")) > 0


@pytest.mark.long
async def test_a_manual_retry_runs_and_a_restore_that_loses_a_message_is_announced(shop, receiver, variables):
    await to_thread(jobs.measure.apply_async, (TEXT,), countdown=3600)
    await to_thread(jobs.measure.apply_async, (TEXT,), countdown=3600)
    query = "SELECT task_id FROM receiver_outbox WHERE state = 'submitted'"
    kept, lost = (row["task_id"] for row in await eventually(lambda: shop.sql(query), lambda rows: len(rows) == 2))
    async with OrbitClient.from_environment(variables) as client:
        await client.cancel_task(kept)
        await client.cancel_task(lost)
        await ends(shop, 4)
        await client.retry_task("kept", kept)
        assert await eventually(lambda: lengths(shop)) == [len(TEXT)]

        await receiver.sql("DELETE FROM receiver_bodies")
        await receiver.sql("UPDATE receiver_outbox SET request = '', request_bytes = 0")  # as `prune` leaves them
        await client.retry_task("lost", lost)
    found = await ends(shop, 7)
    assert (found.count(("celery.large", "FAILED")), found.count(("celery.announce-large", "SUCCEEDED"))) == (1, 3)


@pytest.mark.long
async def test_a_replay_of_a_task_with_exactly_once_sends_no_large_task_again(shop, receiver, variables):
    await to_thread(jobs.export.delay, LONGEST_RETURNED)
    await ends(shop, 2)
    query = "SELECT state, task_id FROM receiver_outbox WHERE handler <> 'large.export' ORDER BY task_id"
    sent = await eventually(lambda: shop.sql(query), lambda rows: all(row["task_id"] for row in rows))
    for table in (
        "receiver_inbox",
        "receiver_task_views",
        "receiver_outbox",
        "receiver_bodies",
        "receiver_receipts",
        "notes",
    ):
        await receiver.sql(f"DELETE FROM {table}")
    replay = await ran.one("replay", "--all", "--accept-lost-rows", variables=variables)
    assert (replay.code, await shop.sql(query), await lengths(shop)) == (0, sent, [LONGEST_RETURNED + 1])


@pytest.mark.long
async def test_retention_keeps_a_message_until_no_manual_retry_needs_it(shop, receiver, variables):
    settings = await with_subscription(load_consume_settings(variables | {"RECEIVER_HANDLER": ""}))
    async with OrbitClient.from_environment(variables) as client, LanePool(settings.dsn, 4, name="test") as lanes:
        remover = RetentionJob(client, lanes, settings, Fence(settings.scope).check)

        async def left_after_retention():
            await remover.run_once(Retention(finished=timedelta(0), failed=timedelta(0)))
            return await shop.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'celery.large'")

        await to_thread(jobs.measure.delay, TEXT)
        await ends(shop, 1)
        await eventually(left_after_retention, lambda rows: not rows)
        assert await stored(shop) == 0

        await to_thread(jobs.measure.apply_async, (TEXT,), queue="without a worker")
        query = "SELECT task_id FROM receiver_outbox WHERE state = 'submitted'"
        (row,) = await eventually(lambda: shop.sql(query))
        await client.cancel_task(row["task_id"])
        await client.retry_task("retry", row["task_id"])
        await receiver.sql("DELETE FROM receiver_outbox")  # as `receiver prune` does once the task has a result
        await left_after_retention()
        assert await stored(shop) == 1
