"""A person pauses one of Celery's queues, cancels a task in it, and lets the others go on, with a real worker."""

import json

import pytest

from tests.integration.receiver.celery.test_operating import bookshop  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess

pytestmark = pytest.mark.long

NAME = "<b>邮件@shop"
SEND = """
from bookshop.tasks import *
for order in range(40):
    send_receipt.apply_async((order,), task_id=f"receipt-{order}")
issue_invoice.apply_async((1,), queue="mail", task_id="moved")
send_receipt.apply_async((1,), queue="celery", task_id="other")
"""


async def test_a_paused_queue_waits_while_other_queues_and_announcements_go_on(bookshop):  # noqa: F811
    async def handlers(state):
        listed = await bookshop.run(f"orbit task list --state {state} --json")
        return [json.loads(line)["handler"] for line in listed.splitlines()]

    def working():
        return ReceiverProcess("work", "-n", NAME, variables=bookshop.variables)

    async with working():
        await bookshop.python("-c", "from bookshop.tasks import *; send_receipt.apply_async((1,), task_id='first')")
        await eventually(lambda: handlers("succeeded"), bool)
    await bookshop.run("orbit queue pause -Q mail")
    await bookshop.python("-c", SEND)

    async with working():
        await eventually(lambda: handlers("succeeded"), lambda found: len(found) == 2)
        await bookshop.run("orbit task cancel receipt-0")
        await eventually(lambda: handlers("succeeded"), lambda found: "celery.announce" in found)
        assert len(await handlers("waiting")) == 40
        await bookshop.run("orbit queue resume -Q mail")
        await eventually(lambda: handlers("waiting"), lambda found: not found)

    for command in ("orbit task show other", "receiver show task other"):
        assert json.loads(await bookshop.run(f"{command} --json"))["history"][0]["worker"] == NAME
    assert (await bookshop.run("orbit task show other")).endswith(f" worker={NAME}\n")
