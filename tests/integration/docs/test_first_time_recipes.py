"""The recipes for `first_time`, as printed. Most also run with the mistake that their text warns of."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import re
from textwrap import indent

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import sessionmaker

from receiver import first_time
from tests.integration.docs.test_first_time import check_webhook
from tests.support.database.admin import session, sql
from tests.support.django_once.site import UNFINISHED
from tests.support.payments.files.models import Payment
from tests.support.payments.project import PAGE, REFERENCE, WITH_WORKER, empty_project, project, view_with  # noqa: F401
from tests.support.payments.servers import serving
from tests.support.processes.waiting import SANDBOX_START_S, eventually
from toxiproxy import CutBeforeCommit, End, MySQLProxy

with_and_without_mistake = pytest.mark.parametrize(
    "has_mistake", [pytest.param(False, id="printed"), pytest.param(True, id="mistake", marks=pytest.mark.long)]
)

CELERY_APP = """
from celery import Celery

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
ADMIN_SETTINGS = """
INSTALLED_APPS = ["shop", *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes"))]
SILENCED_SYSTEM_CHECKS = ["admin.E403", "admin.E406", "admin.E408", "admin.E409", "admin.E410"]
"""
TESTS_WITH_ONE_ID = """
import os
from sqlalchemy import create_engine, orm

Base, engine = orm.declarative_base(), create_engine(os.environ["DATABASE_URL"])

@pytest.mark.parametrize("number", [1, 2])
def test_event(number):
    with engine.begin() as connection:
        assert receiver.first_time(connection, source="bank", key="evt_1")
"""


@pytest.fixture
def engine(project):
    project.connect("pymysql")
    return create_engine(project.variables["DATABASE_URL"], isolation_level="READ COMMITTED", poolclass=NullPool)


@pytest.mark.long
async def test_an_answered_event_is_processed_once_despite_crashes(empty_project):
    project = empty_project
    settings, view, task, commands = PAGE.blocks(WITH_WORKER)
    migrate, work = (command.split() for command in re.findall(r"manage\.py (.*)", commands))
    project.append("settings.py", ADMIN_SETTINGS + settings)
    project.write("shop/__init__.py", CELERY_APP)
    project.write("shop/views.py", view)
    project.write("shop/tasks.py", task)
    project.variables["DJANGO_SETTINGS_MODULE"] = "settings"
    project.connect("pymysql")
    await project.run("-m", "django", *migrate)

    async with MySQLProxy(*project.dsn.hosts[0]) as proxy:
        project.connect("pymysql", proxy=proxy)
        async with serving(project, "gunicorn") as post:
            assert await asyncio.gather(*map(post, "aaa")) == [200] * 3
            armed = proxy.arm(CutBeforeCommit(End.RST))
            assert [await post("b"), await post("b")] == [500, 200]
            assert armed.fired
    assert not await project.payments()
    assert len(await sql(project.dsn, "SELECT 1 FROM receiver_outbox WHERE INSTR(request, 'stripe:b')")) == 1

    project.connect("pymysql")
    project.append("shop/tasks.py", "from watched import watch_django\nwatch_django()\n")
    project.arm_kill("before_commit", "a")
    project.arm_kill("after_commit", "b")
    async with project.running("-m", "django", *work):
        await eventually(project.payments, lambda rows: len(rows) == 2, within_s=SANDBOX_START_S)
        await eventually(lambda: sql(project.dsn, UNFINISHED), lambda rows: not rows, within_s=SANDBOX_START_S)
    assert len(project.kills()) == 2
    assert await project.payments() == {"a": 1, "b": 1}


@with_and_without_mistake
async def test_a_crash_in_a_librarys_signal_loses_no_payment(project, has_mistake):
    await sql(project.dsn, "CREATE TABLE paypal_ipn (id SERIAL PRIMARY KEY, txn_id TEXT)")
    project.write("urls.py", *PAGE.blocks("In a library's signal"))
    if has_mistake:
        project.replace("urls.py", "transaction.atomic(ipn)", "ipn")
        project.replace("urls.py", "def book", "@transaction.atomic\ndef book")
    project.connect("pymysql")
    project.arm_kill("before_commit", "a")
    async with serving(project, "gunicorn", path="paypal/") as post:
        assert await post("a") is None
        assert await asyncio.gather(*map(post, "aaa")) == [200] * 3
    assert list(project.kills()) == [("before_commit", "a")]
    assert await project.payments() == ({} if has_mistake else {"a": 1})


@with_and_without_mistake
async def test_fastapi_reports_a_failed_commit(project, has_mistake):
    if has_mistake:
        project.replace("api.py", ', scope="function"', "")
    async with MySQLProxy(*project.dsn.hosts[0]) as proxy:
        project.connect("aiomysql", proxy=proxy)
        async with serving(project, "uvicorn") as post:
            armed = proxy.arm(CutBeforeCommit(End.RST))
            assert await post("a") == (200 if has_mistake else 500)
            await armed.wait(SANDBOX_START_S)
            assert not await project.payments()


@pytest.mark.long
async def test_an_async_view_books_a_payment_once(project):
    [lines] = PAGE.blocks("A webhook in Django")
    [call] = re.findall(r"`(await sync_to_async.*?)`", PAGE.text)
    project.write("shop/views.py", view_with(call).replace("def webhook", "async def webhook"))
    project.append("shop/views.py", f"from asgiref.sync import sync_to_async\ndef book(payload):\n{indent(lines, ' ')}")
    project.connect("pymysql")
    async with serving(project, "gunicorn") as post:
        await check_webhook(project, post)


async def test_async_code_is_told_a_line_that_works(project):
    program = """
import asyncio, django
from asgiref.sync import sync_to_async
from django.db import transaction
from receiver import first_time

def function():
    return first_time(source="bank", key=1)

async def view():
    try:
        function()
    except transaction.TransactionManagementError as error:
        return await eval(str(error).split("`")[1].removeprefix("await "))

django.setup()
assert [asyncio.run(view()), asyncio.run(view())] == [True, False]
"""
    project.connect("pymysql")
    await project.run("-c", program, DJANGO_SETTINGS_MODULE="settings")


async def run_into_deadlock(project, book_batch, events):
    """Hold the key "b", and ask for "a" when the batch waits. MySQL rolls back the one with fewer rows."""
    insert = "INSERT INTO receiver_messages VALUES ('bank-payments', %s, NULL, UTC_TIMESTAMP())"
    waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE %s"
    async with session(project.dsn) as rival:
        await rival.sql("BEGIN")
        for key in ["b", *range(30)]:
            await rival.sql(insert, key)
        batch = asyncio.create_task(asyncio.to_thread(book_batch, events))
        await eventually(lambda: sql(project.dsn, waiting, f"INSERT%UNHEX('{b'b'.hex()}')%"), bool)
        await rival.sql(insert, "a")
        await rival.sql("ROLLBACK")
    return await batch


@with_and_without_mistake
async def test_a_deadlock_fails_the_whole_batch(project, engine, has_mistake):
    [recipe] = REFERENCE.blocks("A batch of messages")
    names = {"Session": sessionmaker(engine), "Payment": Payment, "first_time": first_time}
    exec(recipe.replace("(DataError, IntegrityError)", "Exception") if has_mistake else recipe, names)
    bad = {"id": "bad", "cents": 10**20}
    events = [{"id": "a", "cents": 1}, {"id": "b", "cents": 1}, bad, {"id": "c", "cents": 1}]

    if has_mistake:
        assert events[0] not in await run_into_deadlock(project, names["book_batch"], events)
        assert "a" not in await project.payments()
        return
    with pytest.raises(OperationalError, match="1305"):
        await run_into_deadlock(project, names["book_batch"], events)
    assert await asyncio.to_thread(names["book_batch"], events) == [bad]
    assert await project.payments() == {"a": 1, "b": 1, "c": 1}


@with_and_without_mistake
@pytest.mark.parametrize("database", ["sqlite", pytest.param("mysql", marks=pytest.mark.long)])
async def test_two_tests_can_share_an_id(empty_project, database, has_mistake):
    project = empty_project
    [fixture] = REFERENCE.blocks("Tests with `first_time`")
    project.write("test_shop.py", fixture + TESTS_WITH_ONE_ID)
    if has_mistake:
        project.replace("test_shop.py", "receiver.metadata.drop_all(engine)", "")
    project.connect("pymysql")
    if database == "sqlite":
        project.variables["DATABASE_URL"] = "sqlite://"
    async with project.running("-m", "pytest", "test_shop.py", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1") as process:
        await process.wait()
    assert ("1 failed, 1 passed" if has_mistake else "2 passed") in project.lines("log")[-1]
