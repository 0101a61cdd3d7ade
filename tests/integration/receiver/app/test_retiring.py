"""A second receiver is added, used and retired, with the commands that the manual gives."""

import pytest

from tests.support.database import admin
from tests.support.processes.shell import Shell
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.notes_shop import shop  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, cancelled_task, message, receiver_variables

APP = "tests.support.receiver.apps.kept_briefly:jobs"


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)


@pytest.fixture
def orbit(tmp_path, node, credentials):
    return Shell(tmp_path, node.base_url, credentials)


async def subscribed(variables):
    (answer,) = await ran("init --subscribe", variables=variables)
    assert answer.code == 0, answer
    return answer.out.rpartition("subscription_id=")[2].strip()


async def stored(receiver, name, count):
    query = f"SELECT 1 FROM receiver_inbox WHERE consumer_name = '{name}'"
    await eventually(lambda: receiver.sql(query), lambda rows: len(rows) == count)


async def test_retention_removes_the_tasks_of_a_retired_receiver(variables, orbit, receiver, shop, api, platform_dsn):  # noqa: F811
    async def in_orbit():
        rows = await admin.sql(platform_dsn, "SELECT operation_key FROM tasks WHERE queue_id = %s", api.queue_id)
        return {key for (key,) in rows}

    first = variables | {"RECEIVER_NAME": "shop", "RECEIVER_HANDLER": APP, "RECEIVER_RETENTION": "1s"}
    second = variables | {"RECEIVER_NAME": "audit"}
    async with ReceiverProcess("work", variables=first) as worker:
        await worker.logged(message("working"))
        subscription_id = await subscribed(second)
        async with ReceiverProcess("consume", variables=second):
            await shop.commit(jobs.moody.statement(["ok"], key="seen"))
            await stored(receiver, "audit", 1)
            await eventually(in_orbit, lambda keys: not keys)
            assert (await orbit("sub", "pause", subscription_id)).code == 0

        await shop.commit(jobs.moody.statement(["ok"], key="unseen"))
        (held,) = await worker.logged(message("old tasks held back"))
        assert f"orbit sub close {subscription_id}" in held["reason"]
        assert await in_orbit() == {"unseen"}

        (closed,) = (await orbit("sub", "close", subscription_id, "--yes", "--json")).objects()
        assert closed["given_up"] == 1
        await shop.commit(jobs.moody.statement(["ok"], key="later"))
        await eventually(shop.notes, lambda notes: len(notes) == 3)
        await eventually(in_orbit, lambda keys: not keys)
        await stored(receiver, "shop", 0)


@pytest.mark.long
async def test_a_closed_receiver_ends_and_its_name_can_subscribe_again(variables, orbit, receiver, api):
    variables |= {"RECEIVER_NAME": "audit"}
    first = await subscribed(variables)
    async with ReceiverProcess("consume", variables=variables) as running:
        await cancelled_task(api)
        await stored(receiver, "audit", 1)
        assert (await orbit("sub", "close", first, "--yes")).code == 0
        assert (await running.ended())[0] == 1
    restarted, doctor, status = await ran("consume", "doctor", "status", variables=variables)
    assert (restarted.code, doctor.code, status.code) == (1, 1, 1)
    assert ("subscription is closed" in str(status), "sub resume" in str(status)) == (True, False)
    for said in (running.log + running.noise, restarted.log + restarted.said, doctor.out):
        assert f"{first} is closed" in str(said)
        assert "receiver init --subscribe" in str(said)
    await cancelled_task(api)

    assert first == await subscribed(variables) == await subscribed(variables)
    async with ReceiverProcess("consume", variables=variables):
        await cancelled_task(api)
        await stored(receiver, "audit", 2)
        (replayed,) = await ran("replay --gap", variables=variables)
        assert replayed.code == 0, replayed
        await stored(receiver, "audit", 3)
        status, verify = await ran("status", "verify", variables=variables)
        assert (status.code, verify.code) == (0, 0), (status, verify)
    # The results from before, during and after the closing are all under the loss check.
    for table in ("receiver_inbox", "receiver_task_views"):
        await receiver.sql(f"DELETE FROM {table}")
    (status,) = await ran("status", variables=variables)
    assert "missing_at_least=3" in status.out.split()


@pytest.mark.long
async def test_the_error_at_the_limit_names_the_command(variables, api):
    for _ in range(64):
        await api.subscribe()
    for answer in await ran("init --subscribe", "demo", variables=variables):
        assert (answer.code, "orbit sub close" in str(answer.said)) == (1, True), answer


@pytest.mark.long
async def test_prune_names_a_paused_subscription_and_ignores_a_closed_one(variables, orbit, api, platform_dsn):
    subscription_id = await subscribed(variables)
    await orbit("sub", "pause", subscription_id)
    await cancelled_task(api)
    await admin.sql(
        platform_dsn, "UPDATE deliveries SET created_at = '2020-01-01' WHERE subscription_id = %s", subscription_id
    )
    (held,) = await ran("prune --older-than 1d", variables=variables)
    assert f"orbit sub close {subscription_id}" in str(held.said)

    await orbit("sub", "close", subscription_id, "--yes")
    (free,) = await ran("prune --older-than 1d", variables=variables)
    assert (free.code, "only events from before" in str(free.said)) == (0, False)
