"""The code of docs/first-time.md, as printed. tests/faults/first_time/ runs its consumer and its task on Redis."""
# ruff: noqa: F811 - the fixtures are imported

import ast
import asyncio
import re

import pytest

from tests.support.database.admin import session, sql
from tests.support.django_once.site import UNFINISHED
from tests.support.payments.project import PAGE, REFERENCE, empty_project, project  # noqa: F401
from tests.support.payments.servers import serving
from tests.support.processes.waiting import SANDBOX_START_S, eventually
from toxiproxy import DropCommitOk, End, MySQLProxy

RECEIVER = ("-c", "from orbit.launch import receiver; receiver()")


async def check_webhook(project, post):
    assert await post("a", signature="wrong") == 401
    assert not await project.payments()
    assert await asyncio.gather(*map(post, "aaab")) == [200] * 4
    assert await project.payments() == {"a": 1, "b": 1}


@pytest.mark.medium
async def test_the_webhook_in_django_books_a_payment_once_and_bounds_its_wait(empty_project):
    [options] = REFERENCE.blocks("Copies that arrive together")
    empty_project.connect("pymysql", **ast.literal_eval(options))
    await empty_project.run("-m", "django", "migrate", DJANGO_SETTINGS_MODULE="settings")
    async with serving(empty_project, "gunicorn") as post, session(empty_project.dsn) as holder:
        await check_webhook(empty_project, post)

        await holder.sql("BEGIN")
        await holder.sql("INSERT INTO receiver_messages VALUES ('bank-payments', 'c', NULL, UTC_TIMESTAMP())")
        async with asyncio.timeout(40):  # MySQL's default is 50 s
            assert await post("c") == 500
        await holder.sql("ROLLBACK")
        assert await post("c") == 200
    assert await empty_project.payments() == {"a": 1, "b": 1, "c": 1}


async def test_the_webhook_in_fastapi_books_a_payment_once(empty_project):
    (commands,) = PAGE.blocks("Set up")
    variable, command = re.fullmatch(r"export (\w+)=\S+\nreceiver (.*)\n", commands).groups()
    await empty_project.run(*RECEIVER, *command.split(), **{variable: empty_project.dsn.render()})
    empty_project.connect("aiomysql")
    async with serving(empty_project, "uvicorn") as post:
        await check_webhook(empty_project, post)


async def test_the_recipe_keeps_the_newest_version(empty_project):
    [recipe] = PAGE.blocks("Messages out of order")
    async with session(empty_project.dsn) as opened:
        await opened.sql("CREATE TABLE accounts (id INT PRIMARY KEY, plan TEXT, version INT)")
        for version, plan in [(2, "plus"), (3, "pro"), (1, "free"), (2, "plus")]:
            for statement in re.sub(r":(\w+)", r"%(\1)s", recipe).splitlines():
                await asyncio.to_thread(opened.cursor.execute, statement, {"id": 7, "plan": plan, "version": version})
        assert await opened.sql("SELECT * FROM accounts") == [(7, "pro", 3)]


@pytest.mark.long
async def test_the_command_prunes_only_old_keys(project):
    for days in (34, 36):
        insert = "INSERT INTO receiver_messages VALUES ('bank', %s, NULL, UTC_TIMESTAMP() - INTERVAL %s DAY)"
        await sql(project.dsn, insert, days, days)
    [command] = PAGE.blocks("Pruning and restores")
    await project.run(*RECEIVER, *command.split()[1:], ORBIT_RECEIVER_DSN=project.dsn.render())
    assert await sql(project.dsn, "SELECT message_key FROM receiver_messages") == [("34",)]


@pytest.mark.long
async def test_the_task_without_a_source_survives_a_crash_and_a_lost_ok(empty_project):
    project = empty_project  # `init --embedded` creates the tables
    project.variables["ORBIT_RECEIVER_DSN"] = project.dsn.render()
    with (project.folder / "tasks.py").open("a") as file:
        file.write('celery.conf.update(broker_transport="receiver.celery:Transport")\n')
        file.write('celery.conf.update(result_backend="receiver.celery:Backend")\n')
    await project.run(*RECEIVER, "init", "--embedded")

    async def charge(reference):
        await project.run("-c", f"from tasks import charge_fee; charge_fee.delay({reference!r})")
        await eventually(project.payments, lambda rows: reference in rows, within_s=SANDBOX_START_S)
        await eventually(lambda: sql(project.dsn, UNFINISHED), lambda rows: not rows, within_s=SANDBOX_START_S)

    async with MySQLProxy(*project.dsn.hosts[0]) as proxy:
        project.connect("pymysql", proxy=proxy)
        async with project.running(*RECEIVER, "work", "-A", "watched_tasks:celery", "-c", "1"):
            project.arm_kill("after_commit", "crashed")
            await charge("crashed")
            armed = proxy.arm(DropCommitOk(End.RST))
            await charge("unconfirmed")
            await eventually(lambda: asyncio.to_thread(project.lines, "successes"), lambda lines: len(lines) == 2)

    assert (armed.fired, list(project.kills())) == (True, [("after_commit", "crashed")])
    assert await project.payments() == {"crashed": 1, "unconfirmed": 1}
