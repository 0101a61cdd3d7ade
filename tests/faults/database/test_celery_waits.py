"""When running tasks and beat wait for MySQL, and when they fail."""

import asyncio
from dataclasses import replace

import pytest

from tests.support.database.admin import session, sql
from tests.support.django_celery.site import PACKAGE, Site, site  # noqa: F401 - a fixture
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import message
from toxiproxy import CutAfterStatement, DropCommitOk, End, MySQLProxy

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

WAITING = message("waiting for MySQL, to send a task or to store a result")


@pytest.fixture
def account(own_mysql):
    return own_mysql.create_account(own_mysql.create_database("shop"), ["ALL PRIVILEGES"])


@pytest.fixture
async def alone(account, tmp_path):
    """The site, on a server of its own."""
    made = Site(account, tmp_path)
    await made.install()
    return made


async def ends(where, count):
    """Wait until Orbit has so many tasks, none of them unfinished, and return their states."""
    query = "SELECT state FROM orbit_tasks ORDER BY state"
    finished = {"SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW"}
    rows = await eventually(
        lambda: sql(where.dsn, query), lambda rows: len(rows) >= count and all(state in finished for (state,) in rows)
    )
    return sorted(state for (state,) in rows)


async def test_all_goes_on_after_the_server_has_had_no_connection_left(alone, own_mysql, tmp_path):
    alone.settings = {
        "TASKS": {"default": {"BACKEND": "receiver.django.tasks.Backend"}},
        "CELERY_BEAT_SCHEDULE_FILENAME": str(tmp_path / "schedule"),
        "CELERY_BEAT_SCHEDULE": {"due": {"task": "note", "schedule": 0.1, "args": ["beat"]}},
    }
    await alone.run(
        "from celery import chord; retried.delay('retried'); (slow.si('step') | note.si('next')).delay();"
        " chord([slow.si('member')], note.si('callback')).delay(); enqueuing.enqueue('task')"
    )
    async with alone.process("receiver", "work", "-c", "4") as worker, session(own_mysql.admin) as admin:
        await until(lambda: alone.calls().total() == 4)
        await admin.sql("SET GLOBAL max_connections = 1")
        alone.let_go()
        async with alone.process("-A", f"{PACKAGE}.tasks", "--quiet", "beat", module="celery") as beat:
            await worker.logged(WAITING, count=4)
            await until(lambda: any("waiting for MySQL" in line for line in beat.noise))
            refusals = await admin.sql("SHOW GLOBAL STATUS LIKE 'Connection_errors_max_connections'")
            await admin.sql("SET GLOBAL max_connections = 151")
            await until(lambda: alone.calls()["beat"] > 0)
        states = await ends(alone, 9)
    assert int(refusals[0][1]) >= 5
    assert set(states) == {"SUCCEEDED", "CANCELLED"}
    once = dict.fromkeys(["step", "next", "member", "callback", "task", "after-task"], 1)
    assert {word: count for word, count in alone.calls().items() if word != "beat"} == once | {"retried": 2}


async def test_a_time_limit_does_not_fail_a_finished_task_while_the_server_is_silent(alone, own_mysql):
    await alone.run(
        "(slow.si('step').set(time_limit=15) | note.si('next')).on_error(note.si('errback')).delay();"
        " slow.apply_async(('stored',), time_limit=15, soft_time_limit=14)"
    )
    async with alone.process("receiver", "work", "-c", "2") as worker:
        await until(lambda: alone.calls().total() == 2)
        await asyncio.to_thread(own_mysql.control.pause)
        try:
            alone.let_go()
            await worker.logged(WAITING, within_s=90)  # after the deadline of our connection, which is the longer one
        finally:
            await asyncio.to_thread(own_mysql.control.resume)
        assert await ends(alone, 3) == ["SUCCEEDED"] * 3
    assert alone.calls() == {"step": 1, "next": 1, "stored": 1}


async def test_a_result_that_is_larger_than_a_packet_fails_its_task(alone, own_mysql):
    await sql(own_mysql.admin, "SET GLOBAL max_allowed_packet = 4 * 1024 * 1024")
    await alone.run("for length in (10_000_000, 10_000_000, 4_000_000): large.delay(length)")
    async with alone.process("receiver", "work", "-c", "2") as worker:
        await worker.logged(message("working"))  # on a busy machine, the start takes half of a deadline
        assert await ends(alone, 3) == ["FAILED", "FAILED", "SUCCEEDED"]
    assert not any(map(WAITING, worker.log))
    query = "SELECT status, result LIKE '%%max_allowed_packet%%' FROM django_celery_results_taskresult ORDER BY status"
    assert await sql(alone.dsn, query) == [("FAILURE", 1), ("FAILURE", 1), ("SUCCESS", 0)]


COUNT_A_MEMBER = """
from celery.app.task import Context
from django.db import OperationalError
from receiver.celery.other_backends.django_results import retry_during_outages
from receiver.outbox.outages import OutageWaiter, waiting_out_outages

retry_during_outages(app.backend)
try:
    with waiting_out_outages(OutageWaiter(lambda seconds: False)):
        app.backend.on_chord_part_return(Context(id="member", group="chord"), "SUCCESS", None)
except OperationalError:
    print("unknown")
"""


@pytest.mark.parametrize(("fault", "is_known"), [(CutAfterStatement(1, End.RST), True), (DropCommitOk(End.RST), False)])
async def test_a_member_of_a_chord_is_never_counted_twice(site, fault, is_known):  # noqa: F811
    direct, table = site.dsn, "django_celery_results_chordcounter"
    await site.manage("migrate", "django_celery_results")
    await sql(direct, f"INSERT INTO {table} (group_id, sub_tasks, count) VALUES ('chord', '[]', 5)")
    async with MySQLProxy(*direct.hosts[0]) as proxy:
        proxy.arm(fault)
        site.dsn = replace(direct, hosts=(("127.0.0.1", proxy.port),))
        said = await site.run(COUNT_A_MEMBER)
    assert ("unknown" not in said) == is_known
    assert await sql(direct, f"SELECT count FROM {table}") == [(4,)]
