"""The consumer of docs/first-time.md ends so that a supervisor restarts it."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
from contextlib import ExitStack

import amqp
import pytest

from tests.support.payments.project import empty_project  # noqa: F401
from tests.support.payments.rabbitmq import running_rabbitmq
from tests.support.processes.waiting import SANDBOX_START_S, eventually

pytestmark = pytest.mark.long


def count_consumers(url):
    with amqp.Connection(url.removeprefix("amqp://")) as connection:
        return connection.channel().queue_declare("payments", durable=True, auto_delete=False).consumer_count


def delete_queue(url):
    with amqp.Connection(url.removeprefix("amqp://")) as connection:
        connection.channel().queue_delete("payments")


@pytest.mark.parametrize("lost", ["broker", "queue"])
async def test_a_stopped_consumer_fails_with_its_reason(empty_project, lost):
    project = empty_project
    project.connect("pymysql")
    with ExitStack() as broker:
        url = await asyncio.to_thread(broker.enter_context, running_rabbitmq(project.folder / "rabbitmq"))
        async with project.running("consumer.py", BROKER_URL=url) as consumer:
            await eventually(lambda: asyncio.to_thread(count_consumers, url), bool, within_s=SANDBOX_START_S)
            if lost == "broker":
                await asyncio.to_thread(broker.close)
            else:
                await asyncio.to_thread(delete_queue, url)
            assert await asyncio.wait_for(consumer.wait(), SANDBOX_START_S) == 1
    assert project.lines("log")[-1].startswith("the consumer has stopped: ")
