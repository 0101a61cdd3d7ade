"""Tasks that wait: for a provider, for a worker, or for a long attempt. Time passes by moving Orbit's stored times."""

import ast
import json
import re
import shlex

import pytest
from sqlalchemy.exc import IntegrityError

from orbit.protocol.worker.frames import Capability
from orbit.sdk import HTTPError, OrbitClient
from receiver import outbox
from tests.support.contract.pages import Page
from tests.support.platform.reviews import Floor, sweep_leases
from tests.support.platform.rows import rows
from tests.support.processes.shell import Shell
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.process import ReceiverProcess, message

APP = "tests.support.receiver.apps.jobs:app"
UNHEARD = Capability(handler="jobs.unheard", handler_version="v1", payload_version="v1")


@pytest.fixture
async def client(variables):
    async with OrbitClient.from_environment(variables) as one:
        yield one


@pytest.fixture
def orbit(tmp_path, node, credentials):
    return Shell(tmp_path, node.base_url, credentials)


async def pass_a_night(node, api):
    times = ", ".join(f"{name} = {name} - INTERVAL 14 HOUR" for name in ("created_at", "available_at", "deadline_at"))
    await rows(node, f"UPDATE tasks SET {times} WHERE queue_id = :id AND state = 'WAITING'", id=api.queue_id)


async def die_before_the_start(node, api, task_id):
    async with Floor.open(node.base_url, api, capabilities=(UNHEARD,), capacity=1) as floor:
        await floor.assigned(task_id)
    await rows(node, "UPDATE attempts SET lease_until = leased_at WHERE task_id = :id", id=task_id)
    await sweep_leases(node)


@pytest.mark.long
async def test_the_attempts_outlast_a_provider_that_refuses_for_30_s(variables, shop, client, node):
    await shop.commit(jobs.call.statement(5, key="a", retry_delay_s=5))
    async with ReceiverProcess("work", APP, variables=variables) as process:

        async def skip_wait():
            (due,) = (await eventually(lambda: client.find_tasks("a"), lambda page: page.tasks)).tasks
            await rows(node, "UPDATE tasks SET available_at = created_at WHERE task_id = :id", id=due.task_id)
            return due

        task = await eventually(skip_wait, lambda one: one.state == "FAILED")
    waits = await rows(node, "SELECT delay_ms FROM attempts WHERE task_id = :id ORDER BY epoch", id=task.task_id)
    assert len(waits) == 5
    assert sum(wait or 0 for (wait,) in waits) > 30_000
    assert re.fullmatch(r"ConnectionRefusedError at tests/support/receiver/apps/jobs\.py:\d+", task.cause)
    assert sum("raised ConnectionRefusedError" in line["message"] for line in process.log) == 5
    assert "private" not in f"{process.log}{process.noise}"


@pytest.mark.parametrize("section", ["With Django", "With SQLAlchemy"])
@pytest.mark.long
async def test_the_task_of_a_guide_survives_a_night_and_a_kill_before_its_start(
    section, variables, shop, client, node, api
):
    code = "".join(Page("without-celery.md").blocks(section))
    decorator = ast.parse(re.search(r"^@(app\.task\(.*)", code, re.MULTILINE)[1], mode="eval").body
    options = {one.arg: ast.literal_eval(one.value) for one in decorator.keywords}
    guides, plain = await client.submit("jobs.unheard", 1, **options), await client.submit("jobs.unheard", 2)
    await pass_a_night(node, api)
    assert (await plain.wait(30)).error_code == "DEADLINE_EXCEEDED"
    await die_before_the_start(node, api, guides.task_id)
    async with ReceiverProcess("work", APP, variables=variables) as process:
        await process.logged(message("working"))
        task = await guides.wait(30)
    assert (task.state, task.attempt_count) == ("SUCCEEDED", 2)


async def test_status_counts_the_tasks_without_a_start_until_its_command_has_repeated_them(
    variables, client, node, api, ran, orbit
):
    killed = await client.submit("jobs.unheard", 1)
    await die_before_the_start(node, api, killed.task_id)
    await client.submit("jobs.unheard", 2)
    for _ in range(2):  # the retries expire too
        await pass_a_night(node, api)
        await eventually(lambda: client.list_tasks("WAITING"), lambda page: not page.tasks)
        answer = await ran.one("status", variables=variables)
        assert (answer.code, "tasks_not_started=2" in answer.out.split()) == (0, True)
        program, *command = shlex.split(answer.said[-1].partition("run: ")[2])
        assert (program, (await orbit(*command)).code) == ("orbit", 0)
        assert len((await client.list_tasks("WAITING")).tasks) == 2
    found = json.loads((await ran.one("status", "--json", variables=variables)).out)
    assert (found["tasks_not_started"], "tasks_not_started_command" in found) == (0, False)


# With an hour as their timeout, these tasks are what release 0.4.0 has made of a long attempt.
async def test_a_long_attempt_gets_its_time_and_a_stored_key_stays_the_same_task(client):
    stored = await client.submit("long", 1, key="old", attempt_timeout_s=7_200, timeout_s=3_600)
    again, new = [await client.submit("long", 1, key=key, attempt_timeout_s=7_200) for key in ("old", "new")]
    assert (again.task_id, (await new.read()).task_timeout_ms) == (stored.task_id, 7_200_000)
    for payload, options in ((2, {}), (1, {"timeout_s": 7_200})):
        with pytest.raises(HTTPError, match="IDEMPOTENCY_CONFLICT"):
            await client.submit("long", payload, key="old", attempt_timeout_s=7_200, **options)


async def test_a_long_attempt_and_a_stored_key_in_the_outbox(shop):
    await shop.commit(outbox.task("long", 1, key="old", attempt_timeout_s=7_200, timeout_s=3_600))
    for key in ("old", "new", "new"):
        await shop.commit(outbox.task("long", 1, key=key, attempt_timeout_s=7_200))
    stored = await shop.sql("SELECT request FROM receiver_outbox ORDER BY operation_key")
    assert [json.loads(row["request"])["task_timeout_ms"] for row in stored] == [7_200_000, 3_600_000]
    with pytest.raises(IntegrityError):
        await shop.commit(outbox.task("long", 2, key="old", attempt_timeout_s=7_200))


@pytest.mark.parametrize("command", ["task submit long --payload 1 --key {}", "schedule create {} long --every 1d"])
async def test_a_long_attempt_and_a_stored_key_on_the_command_line(orbit, command):
    async def timeout_ms(name, *options):
        done = await orbit(*command.format(name).split(), "--attempt-timeout", "2h", "--json", *options)
        return done.objects()[0]["task_timeout_ms"]

    assert [await timeout_ms("old", "--timeout", "1h"), await timeout_ms("old")] == [3_600_000] * 2
    assert await timeout_ms("new") == 7_200_000
    assert await timeout_ms("none", "--timeout", "none") == 30 * 86_400_000


async def test_where_the_timeout_cannot_grow_the_command_warns(orbit, client):
    await client.schedule("nightly", "long", 1, every_s=86_400)
    line = '{"operation_key": "a", "payload": 1}'
    for command in ("schedule update nightly", "task submit long --from -"):
        done = await orbit(*command.split(), "--attempt-timeout", "2h", stdin=line)
        assert (done.code, "--timeout" in done.err) == (0, True)
