"""The option `after` with real processes and a real Orbit."""
# ruff: noqa: F811 - fixtures

import json
from functools import partial

import pytest
from msgspec import Raw

from orbit.protocol.http.tasks import Resolution, ResolveTask
from orbit.sdk import OrbitClient
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.apps.join_jobs import member, report
from tests.support.receiver.fixtures.joins import HELD, flows  # noqa: F401
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]

APP = "tests.support.receiver.apps.join_jobs:app"


@pytest.fixture
async def variables(tmp_path, node, credentials, receiver):
    await receiver.sql(jobs.SCHEMA)
    dsn = receiver.dsns.run
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn) | {
        "JOINED_DSN": dsn.render(),
        "RECEIVER_HANDLER": APP,
    }


async def ended(flows, task, key):
    async def read():
        async with flows.application() as execute:
            return (await execute(partial(task.result, key)))[0]

    return await eventually(read, lambda found: found.state != "PENDING")


async def command(variables, *words):
    async with ReceiverProcess(*words, variables=variables) as process:
        code, out = await process.ended()
    assert code == 0, [out, process.noise]
    return out


async def test_a_persons_retry_and_decision_release_a_task_which_reads_their_values(flows, variables, tmp_path):
    words = {"plain": "plain", "failed": str(tmp_path / "repaired"), "review": "crash"}
    await flows.commit(
        *(member.statement(word, key=key) for key, word in words.items()),
        *(report.statement([*words], key=key, after=words) for key in ("last", "cancelled")),
    )
    async with ReceiverProcess("work", variables=variables), OrbitClient.from_environment(variables) as client:
        failed, review = await ended(flows, member, "failed"), await ended(flows, member, "review")
        await eventually(partial(flows.state, "last"), HELD.__eq__)
        await flows.postpone_checks()
        await flows.commit(partial(report.cancel, "cancelled"))
        assert (await ended(flows, report, "cancelled")).error_code == "REVOKED"

        (tmp_path / "repaired").touch()
        retry = await client.retry_task("retry", failed.task_id)
        decision = ResolveTask(outcome=Resolution.SUCCEEDED, evidence=Raw(b'"seen"'), result=Raw(b'"decided"'))
        await client.resolve_task("resolve", review.task_id, decision)
        assert (await ended(flows, report, "last")).result == [["plain", "repaired", "decided"], 3]
    await command(variables, "verify", "--platform")
    shown = json.loads(await command(variables, "show", "task", "--key", "failed", "--json"))
    assert (shown["task_id"], shown["state"]) == (retry.task.task_id, "SUCCEEDED")


@pytest.mark.long
async def test_a_receiver_without_a_worker_makes_joins_and_releases(flows, variables):
    async with ReceiverProcess("work", variables=variables) as process:  # it creates the subscription
        await process.logged(message("working"))
    async with OrbitClient.from_environment(variables) as client:
        (subscription,) = (await client.list_subscriptions()).subscriptions
        await flows.commit(
            member.statement("a", key="a"), report.statement([], key="b", after=["a"], after_any_end=True)
        )
        async with ReceiverProcess(
            "consume", variables=variables | {"ORBIT_SUBSCRIPTION_ID": subscription.subscription_id}
        ):
            page = await eventually(lambda: client.find_tasks("a"), lambda page: page.tasks)
            await client.cancel_task(page.tasks[0].task_id)
            await eventually(partial(flows.state, "b"), ("submitted", "released").__eq__)
