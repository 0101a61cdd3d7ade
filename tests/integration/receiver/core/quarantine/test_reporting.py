"""What the log, the commands and Orbit learn of results that `consume` has not stored."""

import asyncio
import signal

import pytest

from orbit.protocol.json.values import format_time
from orbit.sdk import Credentials, OrbitClient, Secret
from tests.support.database.admin import sql
from tests.support.database.dump import dump
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import quoting_handler
from tests.support.sdk.runners import quick, running

VALUE = "a private value"


@pytest.fixture
async def subscription_id(api):
    return await subscribe(api, event_types=["task.succeeded", "task.cancelled"])


@pytest.fixture
def with_handler(tmp_path, node, credentials, receiver, subscription_id):
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    return lambda name: variables | {"RECEIVER_HANDLER": f"{quoting_handler.__name__}:{name}"}


@pytest.fixture
async def results(node, credentials, subscription_id):
    runner = quick()
    runner.handler("price", version="v1", payload_version="v1")(lambda _payload: VALUE)
    token = Secret(credentials["token"])
    async with (
        OrbitClient(node.base_url, Credentials(queue_id=credentials["queue_id"], token=token)) as client,
        running(runner, client),
    ):
        for key in ("good", "order-17", "order-18"):
            await (await client.submit("price", 1, key=key)).result()


@pytest.mark.long
@pytest.mark.usefixtures("results")
async def test_a_message_is_only_shown_on_request(ran, with_handler, receiver, platform_dsn, subscription_id):
    variables = with_handler("on_result")
    before = str(await asyncio.to_thread(dump, platform_dsn))
    async with ReceiverProcess("consume", variables=variables) as process:
        (applied,) = await process.logged(outcome("applied"))
        first, *later = await process.logged(outcome("handler_failed"), count=2)
        await eventually(lambda: receiver.sql("SELECT 1 FROM receiver_failures"), lambda rows: len(rows) == 2)
        await until_deliveries(platform_dsn, subscription_id, lambda rows: any(row["cause"] for row in rows))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert applied["key"] == "good"
    assert first["traceback"].endswith("in convert\nLookupError")
    assert not any("traceback" in line for line in later)
    assert not any(map(message("results are leased"), process.log))

    show = f"quarantine show {first['delivery_id']} --json"
    listed, plain, asked = await ran("quarantine list --json", show, f"{show} --show-error", variables=variables)
    assert asked.objects[0]["message"] == f'no rate for "{VALUE}"\\x1b[2J'
    assert "in convert" in asked.objects[0]["traceback"]
    assert listed.objects[0]["cause"] in {row["cause"] for row in await deliveries(platform_dsn, subscription_id)}
    unasked = str([process.log, process.noise, listed, plain])
    after = str(await asyncio.to_thread(dump, platform_dsn))
    assert "no rate" not in unasked + after
    assert VALUE not in unasked
    assert after.count(VALUE) == before.count(VALUE) > 0  # Orbit has the results themselves


async def test_a_retry_replaces_the_exception_of_a_replay(ran, with_handler, api, platform_dsn, subscription_id):
    await cancelled_task(api)
    await sql(platform_dsn, "UPDATE deliveries SET state = 'ACKED' WHERE subscription_id = %s", subscription_id)
    (delivery,) = await deliveries(platform_dsn, subscription_id)
    show = f"quarantine show {delivery['delivery_id']} --show-error --json"
    replayed, first = await ran("replay --all", show, variables=with_handler("on_result"))
    assert first.objects[0]["message"].startswith("no rate"), replayed
    retried, second = await ran("quarantine retry --all", show, variables=with_handler("changed"))
    assert (retried.code, second.objects[0]["message"]) == (1, "still wrong")


async def messages(receiver):
    return str(await receiver.sql("SELECT message, traceback FROM receiver_failures"))


@pytest.mark.parametrize(
    "repair",
    [
        ["quarantine retry $id"],
        pytest.param(["quarantine discard $id", "quarantine retry $id --include-discarded"], marks=pytest.mark.long),
        pytest.param(["replay --all --yes"], marks=pytest.mark.long),
    ],
    ids=["retry", "retry after a discard", "replay"],
)
async def test_a_repair_erases_the_exception(ran, with_handler, api, receiver, platform_dsn, subscription_id, repair):
    await cancelled_task(api)
    await sql(platform_dsn, "UPDATE deliveries SET state = 'ACKED' WHERE subscription_id = %s", subscription_id)
    (delivery,) = await deliveries(platform_dsn, subscription_id)
    await ran("replay --all", variables=with_handler("on_result"))
    assert "no rate" in await messages(receiver)
    commands = [command.replace("$id", delivery["delivery_id"]) for command in repair]
    answers = await ran(*commands, variables=with_handler("repaired"))
    assert [answer.code for answer in answers] == [0] * len(commands), answers
    assert "no rate" not in await messages(receiver)


@pytest.mark.long
async def test_a_later_delivery_erases_the_exception(with_handler, api, receiver):
    await cancelled_task(api)
    async with ReceiverProcess("consume", variables=with_handler("on_result")) as broken:
        await eventually(lambda: messages(receiver), lambda stored: "no rate" in stored)
        broken.send(signal.SIGTERM)
        await broken.ended()
    async with ReceiverProcess("consume", variables=with_handler("repaired")) as repaired:
        await repaired.logged(outcome("applied"))
        await eventually(lambda: messages(receiver), lambda stored: "no rate" not in stored)


@pytest.mark.long
async def test_a_start_after_a_kill_reports_the_leases(with_handler, api, platform_dsn, subscription_id):
    await cancelled_task(api)
    async with ReceiverProcess("consume", variables=with_handler("dies")) as killed:
        assert (await killed.ended())[0] == -signal.SIGKILL
    # One lease lasts however slow the start is, and another delivery waits for its task's own retry.
    await cancelled_task(api)
    await sql(
        platform_dsn,
        "UPDATE deliveries SET cause = IF(state = 'LEASED', NULL, 'retry'), state = 'LEASED',"
        " lease_until = UTC_TIMESTAMP() + INTERVAL IF(cause IS NULL, 1, 2) HOUR WHERE subscription_id = %s",
        subscription_id,
    )
    held, _ = await deliveries(platform_dsn, subscription_id)
    async with ReceiverProcess("consume", variables=with_handler("on_result")) as process:
        (line,) = await process.logged(message("results are leased"))
    assert (line["count"], line["until"]) == (1, format_time(held["lease_until"]))
