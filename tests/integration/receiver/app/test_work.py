"""`receiver work` as a process, with a real Orbit."""

import asyncio
import signal
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from urllib.parse import urlsplit

import httpx
import pytest

from orbit.protocol.http.permissions import Permission
from orbit.runtime.shutdown import Shutdown
from orbit.sandbox.mysql.ports import free_port
from orbit.sdk import HTTPError, OrbitClient
from receiver import App
from receiver.app.worker import running_worker
from receiver.core.settings import load_settings
from receiver.testing import run_tasks
from tests.support.database.admin import sql
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables
from tests.support.receiver.fixtures.relays import leader

APP = "tests.support.receiver.apps.jobs:app"


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, shop):
    """No subscription exists yet."""
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


def work(variables, *options):
    return ReceiverProcess("work", APP, *options, variables=variables)


async def refused(variables, *command):
    async with ReceiverProcess("work", *command, variables=variables) as process:
        assert (await process.ended())[0] == 2
    return process.noise[-1]


async def test_one_process_runs_a_chain_and_keeps_its_subscription_and_schedules(variables, shop):
    await shop.commit(jobs.charge.statement(jobs.Charge(1999), key="a"), jobs.unheard.statement(1, key="b"))
    address = f"127.0.0.1:{free_port()}"
    async with work(variables | {"JOBS_CRON": "0 3 1 1 *"}, "--http", address) as process, httpx.AsyncClient() as http:
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_task_views"), lambda rows: len(rows) == 3)
        assert (await http.get(f"http://{address}/readyz")).json()["checks"]["worker"] == "ok"
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert await shop.notes() == [("a", "Decimal('19.99')"), ("mail-a", "sent")]

    async with OrbitClient.from_environment(variables) as client:
        await client.schedule("by-hand", "jobs.unheard", 1, cron="0 3 1 1 *")
        renamed = {"JOBS_CRON": "0 4 1 1 *", "JOBS_SCHEDULE": "jobs.yearly", "RECEIVER_HANDLER": APP}
        async with ReceiverProcess("work", variables=variables | renamed) as process:
            await process.logged(message("working"))
        assert [one["name"] for one in filter(message("schedule not in the code"), process.log)] == ["jobs.nightly"]
        schedule = await client.get_schedule("jobs.yearly")
        assert (schedule.handler, schedule.cron, bytes(schedule.task.payload)) == ("jobs.yearly", "0 4 1 1 *", b"7")
        assert len((await client.list_subscriptions()).subscriptions) == 1


@pytest.mark.long
async def test_with_queues_it_runs_only_their_tasks_but_has_all_results_and_schedules(variables, shop):
    await shop.commit(jobs.moody.statement(["ok"], key="other", priority=9), jobs.call.statement(0, key="own"))
    async with (
        work(variables | {"JOBS_CRON": "0 3 1 1 *"}, "--queues", "slow"),
        OrbitClient.from_environment(variables) as client,
    ):
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_task_views"))
        (other,) = (await client.find_tasks("other")).tasks
        assert (other.state, other.attempt_count) == ("WAITING", 0)
        await client.cancel_task(other.task_id)
        assert [key for key, _ in await eventually(shop.notes)] == ["other"]
        assert [one.name for one in (await client.list_schedules()).schedules] == ["jobs.nightly"]


@pytest.mark.long
async def test_a_task_starts_with_its_submission_in_whichever_worker_has_its_queue(variables, shop, platform_dsn):
    """A session that is just looking at its worker takes no task, so the first try need not succeed."""

    async def starts_at_once(statement):
        await leader(shop, followers=1)
        await shop.commit(statement(key := f"task-{next(numbers)}"))
        ((at_once,),) = await eventually(lambda: sql(platform_dsn, query, key))
        return at_once

    numbers = count()
    query = (
        "SELECT started_at = tasks.created_at FROM tasks JOIN attempts USING (task_id)"
        " WHERE operation_key = %s AND ended_at IS NOT NULL"
    )
    slow, default = (lambda key: jobs.call.statement(0, key=key)), (lambda key: jobs.unheard.statement(1, key=key))
    async with work(variables, "--queues", "slow") as first:
        await first.logged(message("working"))
        async with work(variables, "--queues", "default"):
            for statement in (default, slow, default, slow):
                await eventually(partial(starts_at_once, statement))


@pytest.mark.medium
async def test_a_queue_that_no_task_has_is_refused(variables):
    said = await refused(variables, APP, "--queues", "default, sloow")
    assert "'sloow'" in said
    assert "default, slow" in said


@asynccontextmanager
async def dying_at(node, faults):
    """Yield the URL of a proxy. For each request in `faults`, in turn, it gives that answer and hangs up."""

    async def pass_on(reader, writer, back=None):
        with suppress(OSError):
            while data := await reader.read(65_536):
                if back and faults and data.startswith(faults[0][0]):
                    back.write(faults.pop(0)[1])
                    break
                writer.write(data)
        writer.close()

    async def serve(reader, writer):
        from_node, to_node = await asyncio.open_connection("127.0.0.1", urlsplit(node.base_url).port)
        await asyncio.gather(pass_on(reader, to_node, back=writer), pass_on(from_node, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.medium
async def test_the_start_goes_on_after_a_node_has_died(variables, node):
    faults = [
        (b"GET /v1/subscriptions", b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n"),
        (b"GET /v1/schedules", b""),
        (b"PUT /v1/schedules", b""),  # the client repeats this call itself, without a line in the log
    ]
    async with dying_at(node, faults) as url, work(variables | {"ORBIT_URL": url, "JOBS_CRON": "0 3 1 1 *"}) as process:
        await process.logged(message("working"))
    assert not faults
    waited, declared = "Orbit is not available yet", "schedule created"
    steps = [waited, "subscription created", waited, declared]
    assert [line["message"] for line in process.log if line["message"] in steps] == steps


@pytest.mark.long
async def test_run_tasks_ends_a_failing_task_as_orbit_does(variables, shop):
    ways = ["raise", "fail", "junk", "raise ok", "retry ok", "retry fail", "raise fail", "retry retry", "raise retry"]

    def tasks():
        return [
            jobs.moody.statement((way + " ok").split(), key=f"{number}-{safe}", idempotent=safe, max_attempts=2)
            for number, way in enumerate(ways)
            for safe in (False, True)
        ]

    await shop.commit(*tasks())
    await run_tasks(jobs.app, dsn=shop.dsn, name="test", raise_errors=False)
    tested = await shop.notes()
    assert {said.split()[0] for _, said in tested} == {"SUCCEEDED", "FAILED", "NEEDS_REVIEW"}
    for table in ("notes", "receiver_outbox"):
        await shop.sql(f"DELETE FROM {table}")
    await shop.commit(*tasks())
    async with work(variables):
        assert await eventually(shop.notes, lambda notes: len(notes) == 2 * len(ways)) == tested


@pytest.mark.medium
async def test_a_blocked_task_holds_up_no_result_and_finishes_after_sigterm(variables, shop, tmp_path):
    await shop.commit(jobs.block.statement(str(tmp_path), key="block"))
    async with work(variables) as process, OrbitClient.from_environment(variables) as client:
        await until((tmp_path / "begun").exists)
        other = await client.submit("jobs.moody", ["ok"], key="other", delay_s=3600)
        await other.cancel()
        assert [key for key, _ in await eventually(shop.notes)] == ["other"]
        process.send(signal.SIGTERM)
        await process.logged(message("draining"))
        (tmp_path / "go").touch()
        assert (await process.ended())[0] == 0
        assert [one.state for one in (await client.find_tasks("block")).tasks] == ["SUCCEEDED"]


async def test_a_refused_worker_makes_the_receiver_drain(tmp_path, node, platform_dsn, receiver):
    weak = await fresh_credentials(platform_dsn, worker_access=False)
    settings = load_settings(receiver_variables(tmp_path, url=node.base_url, credentials=weak, dsn=receiver.dsns.run))
    app, shutdown = App(), Shutdown()
    app.task("any")(lambda: None)
    with pytest.raises(HTTPError, match="PERMISSION_DENIED"):
        async with running_worker(app, settings, shutdown, drain_s=1):
            await until(shutdown.drain.is_set)


async def test_an_app_that_has_ended_runs_again(variables):
    app, payloads = App(), []

    @app.task("again")
    def again(payload):
        payloads.append(payload)

    async with OrbitClient.from_environment(variables) as client:
        for key in ("first", "second"):
            run = asyncio.create_task(app.run(client))
            await client.submit("again", key, key=key)
            await until(lambda: app.counts.confirmed == 1 or run.done())  # noqa: B023 - it is awaited in this round
            await app.stop()
            assert (await run).confirmed == 1
    assert payloads == ["first", "second"]


@pytest.mark.medium
async def test_all_lacking_permissions_are_named_with_their_options(variables, tmp_path, platform_dsn, node, receiver):
    weak = await fresh_credentials(platform_dsn, permissions=[Permission.EVENTS_READ, Permission.WORKERS_CONNECT])
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=weak, dsn=receiver.dsns.run)
    said = await refused(variables | {"JOBS_CRON": "0 3 1 1 *"}, APP)
    lacking = ("tasks:submit", "workers:consume", "events:consume", "events:manage", "schedules:manage")
    assert [one for one in Permission if one in said] == [one for one in Permission if one in lacking]
    assert all(option in said for option in ("--worker-access", "--event-access", "--schedule-access"))


@pytest.mark.medium
async def test_wrong_settings_are_refused_before_any_task_runs(variables, ran, shop):
    await shop.commit(jobs.unheard.statement(1, key="a"))
    other_handler = variables | {"RECEIVER_HANDLER": "tests.support.receiver.apps.jobs:ended"}
    answers = await asyncio.gather(
        refused(variables),
        refused(variables, "tests.support.receiver.apps.jobs:ended"),
        refused(other_handler, APP),
        refused(variables | {"JOBS_CRON": "0 25 * * *"}, APP),
    )
    for said, expected in zip(answers, ("shop:app", "not an App", "RECEIVER_HANDLER", "jobs.nightly"), strict=True):
        assert expected in said
    assert (await ran("init --subscribe", variables=variables))[0].code == 0
    assert "RECEIVER_NAME" in await refused(variables | {"RECEIVER_NAME": "mistyped"}, APP)
    assert [row["state"] for row in await shop.sql("SELECT state FROM receiver_outbox")] == ["waiting"]


@pytest.mark.medium
async def test_with_tracebacks_a_failed_result_function_is_logged_and_reported(variables, shop):
    await shop.sql("DROP TABLE notes")
    await shop.commit(jobs.charge.statement(jobs.Charge(1), key="a"))
    async with work(variables | {"ORBIT_LOG_TRACEBACKS": "1"}) as process:
        (line, *_) = await process.logged(message("event handler_failed"))
        assert "jobs.py" in line["traceback"]
        await eventually(lambda: shop.sql("SELECT 1 FROM receiver_quarantine"))
