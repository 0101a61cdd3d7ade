"""After a restore, the replay writes the rows of an App's `exactly_once` tasks again, but none with a stale id."""

from asyncio import to_thread

import pytest

from receiver import Receiver
from tests.integration.receiver.app.test_restored import site  # noqa: F401 - a fixture
from tests.support.database.dump import restore
from tests.support.platform.deliveries import list_in_order
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import invoice_jobs
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess

STRANGER = "INSERT INTO notes VALUES (1, 'stranger', 'created')"
REFUSED = "SELECT operation_key, handler FROM receiver_outbox WHERE state = 'refused' ORDER BY handler"


@pytest.fixture
def invoices(site):  # noqa: F811
    site.variables["RECEIVER_HANDLER"] = f"{invoice_jobs.__name__}:app"
    return site


async def book_and_lose(invoices, task):
    """Return the ids of the tasks, oldest first."""
    async with invoices.working():
        backup = await invoices.backup()
        await invoices.client.submit(task, "ours", key="ours")
    assert await invoices.shop.notes() == [("ours", "booked")]
    await to_thread(restore, invoices.dsn, backup)
    return [
        task_id for (task_id,) in await invoices.in_orbit("SELECT task_id FROM tasks WHERE queue_id = %s ORDER BY 1")
    ]


async def codes(invoices, *commands):
    return [(await invoices.run(command)).code for command in commands]


async def test_a_task_and_the_one_that_it_has_sent_need_no_decision(invoices):
    await list_in_order(invoices.platform_dsn, *await book_and_lose(invoices, "create"))
    assert await codes(invoices, "replay --missing --accept-lost-rows", "status") == [0, 0]
    assert await invoices.shop.notes() == [("ours", "booked")]


@pytest.mark.long
@pytest.mark.parametrize("task", ["create", "create_only"])
async def test_an_id_that_is_now_a_strangers_is_not_used(invoices, task):
    await book_and_lose(invoices, task)
    await invoices.shop.sql(STRANGER)
    await codes(invoices, "replay --missing --accept-lost-rows", "outbox retry --all")
    await invoices.work()
    assert await invoices.shop.notes() == [("ours", "created"), ("stranger", "created")]
    assert await codes(invoices, "status") == [1]


@pytest.mark.long
async def test_a_task_whose_result_has_overtaken_its_senders_waits_for_a_person(invoices):
    sender, sent = await book_and_lose(invoices, "create")
    await list_in_order(invoices.platform_dsn, sent, sender)
    assert await codes(invoices, "replay --missing --accept-lost-rows", "status") == [0, 1]
    assert await invoices.shop.notes() == [("ours", "created")]

    (rerun,) = await invoices.shop.sql(REFUSED)
    assert await codes(invoices, f"outbox retry {rerun['operation_key']}") == [0]
    await invoices.work()
    assert await invoices.shop.notes() == [("ours", "booked")]
    assert await codes(invoices, "status") == [0]


@pytest.mark.long
async def test_the_task_of_a_lost_order_stops_before_it_writes(invoices):
    def order():
        with engine_of(invoices.dsn).begin() as connection:
            connection.execute(invoice_jobs.create_only.statement("ours"))

    async with invoices.working():
        backup = await invoices.backup()
    await invoices.client.pause_queue(invoices.client.credentials.queue_id)
    await to_thread(order)
    async with Receiver(invoice_jobs.app, variables=invoices.variables):
        await eventually(lambda: invoices.in_orbit("SELECT 1 FROM tasks WHERE queue_id = %s"))
    await to_thread(restore, invoices.dsn, backup)

    await invoices.client.resume_queue(invoices.client.credentials.queue_id)
    async with ReceiverProcess("work", "--threads", variables=invoices.variables):
        await eventually(
            lambda: invoices.in_orbit("SELECT 1 FROM tasks WHERE queue_id = %s AND state = 'NEEDS_REVIEW'")
        )
    assert await invoices.shop.notes() == []


@pytest.mark.long
async def test_a_follow_up_task_waits_for_its_row_without_a_review(invoices):
    client, of_task = invoices.client, "FROM tasks WHERE queue_id = %s AND handler = 'create_only'"
    await invoices.work()  # which subscribes
    await client.pause_queue(client.credentials.queue_id)
    async with Receiver(create_an_invoice, variables=invoices.variables | {"RECEIVER_HANDLER": ""}):
        await client.cancel_task((await client.submit("order", 0, key="order")).task_id)
        await eventually(lambda: invoices.shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'submitted'"))
    backup = await invoices.backup()
    await invoices.shop.sql("DELETE FROM receiver_outbox")

    await client.resume_queue(client.credentials.queue_id)
    async with invoices.working():
        await eventually(lambda: invoices.in_orbit(f"SELECT 1 {of_task} AND state = 'WAITING' AND attempt_count >= 2"))
        assert await invoices.shop.notes() == []
        await to_thread(restore, invoices.dsn, {"receiver_outbox": backup["receiver_outbox"]})
    assert await invoices.shop.notes() == [("ours", "booked")]


async def create_an_invoice(transaction, event):
    await transaction.execute(invoice_jobs.create_only.statement("ours"))
