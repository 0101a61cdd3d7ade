"""Workers of different queues share a concurrency key."""

from asyncio import to_thread
from contextlib import AsyncExitStack

import pytest
from celery import group

from tests.support.database.admin import named_rows
from tests.support.platform.nodes import running_node
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.celery_apps import two_queue_jobs
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

# ruff: noqa: F811 - fixtures

LATER = 60


@pytest.fixture(params=["embedded", "one node", "two nodes"])
async def orbit(request, tmp_path, embedded, platform_dsn, node, credentials, receiver):
    """The environment variables of two workers, and a function that reads the tasks which Orbit has accepted."""

    def through(node):
        return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)

    def accepted():
        return named_rows(platform_dsn, "SELECT task_id FROM tasks WHERE queue_id = %s", credentials["queue_id"])

    if request.param == "embedded":
        yield (embedded.variables, embedded.variables), lambda: embedded.sql("SELECT task_id FROM orbit_tasks")
    elif request.param == "one node":
        yield (through(node), through(node)), accepted
    else:
        async with running_node(platform_dsn) as other:
            yield (through(node), through(other)), accepted


@pytest.mark.long
@pytest.mark.parametrize(("slots", "in_group"), [(1, False), (2, True)])
async def test_a_task_of_an_idle_worker_gets_its_turn_in_the_backlog_of_another(
    orbit, slots, in_group, monkeypatch, tmp_path
):
    """With one slot, the busy worker's report starts its next task. With two, its next claim does."""
    environments, accepted = orbit
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", environments[0]["ORBIT_RECEIVER_DSN"])
    journal = tmp_path / "journal"
    journal.touch()
    mail, later = two_queue_jobs.mail.s("mail"), [two_queue_jobs.bulk.s("later") for _ in range(LATER)]

    async with AsyncExitStack() as workers:
        for queue, variables in zip(("bulk", "mail"), environments, strict=True):
            command = ("work", f"{two_queue_jobs.__name__}:app", "--queues", queue, "--concurrency", str(slots))
            worker = ReceiverProcess(*command, variables=variables | {"CELERY_TURNS": str(tmp_path)})
            await workers.enter_async_context(worker)
            await worker.logged(message("working"))
        await to_thread(two_queue_jobs.bulk.delay, "holder")
        await until(lambda: "holder" in journal.read_text())
        await to_thread((group([mail]) if in_group else mail).delay)
        await eventually(accepted, lambda tasks: len(tasks) == 2)
        await to_thread(group(later).delay)
        await eventually(accepted, lambda tasks: len(tasks) == 2 + LATER)
        (tmp_path / "go").touch()
        await until(lambda: "mail" in journal.read_text())

    # Some tasks can overtake while a slow machine keeps the idle worker's node from reserving the key.
    assert journal.read_text().split().index("mail") < LATER // 2
