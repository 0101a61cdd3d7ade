"""An application moves from the oldest MySQL to 8.4 with a dump, in the middle of its work."""

import asyncio
import os
import signal

import pytest

from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.sources import VERSION_VARIABLE
from tests.faults.database.test_embedded_restore import column, empty_database, loading, ran, take, until_idle
from tests.support.database.dump import dump
from tests.support.processes.waiting import eventually, wait_until_gone
from tests.support.receiver.apps import two_step_jobs
from tests.support.receiver.fixtures.embedded import node_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

APP = f"{two_step_jobs.__name__}:app"
INDEXES = (
    "SELECT table_name, index_name, seq_in_index, column_name, expression FROM information_schema.statistics"
    " WHERE table_schema = DATABASE() ORDER BY 1, 2, 3"
)


@pytest.fixture(scope="module")
def old_server():
    with mysql_server({**os.environ, VERSION_VARIABLE: "8.0"}, own=True) as server:
        yield server


@pytest.fixture(scope="module")
def new_server():
    with mysql_server({**os.environ, VERSION_VARIABLE: "8.4"}, own=True) as server:
        yield server


async def send(site, *keys):
    await site.commit(*(two_step_jobs.book.statement(key, key=key) for key in keys))


async def leave_work_in_each_state(site):
    """Leave finished tasks, one between its steps, waiting ones, and one in the outbox. Return their keys."""
    finished = [f"finished-{number}" for number in range(3)]
    waiting = [f"waiting-{number}" for number in range(10)]
    async with site.working("-c", "1", app=APP, HANGS="interrupted", ORBIT_LEASE="10s") as worker:
        node = node_of(worker.pid)
        await send(site, *finished)
        await until_idle(site)
        await send(site, "interrupted")
        await eventually(site.notes, lambda notes: ("interrupted", "first") in notes)
        await send(site, *waiting)
        await eventually(lambda: column(site, "SELECT DISTINCT state FROM receiver_outbox"), ["submitted"].__eq__)
        worker.send(signal.SIGKILL)
        await asyncio.to_thread(wait_until_gone, node)
    await send(site, "unsent")
    return [*finished, "interrupted", *waiting, "unsent"]


@pytest.mark.parametrize("whose", ["MariaDB", "MySQL"])
async def test_a_dump_from_8_0_runs_on_8_4_and_each_step_takes_effect_once(old_server, new_server, whose):
    old, new, fresh = [await empty_database(server) for server in (old_server, new_server, new_server)]
    await old.install()
    await fresh.install()
    keys = await leave_work_in_each_state(old)
    assert set(await column(old, "SELECT state FROM orbit_tasks")) >= {"SUCCEEDED", "RUNNING", "WAITING"}
    rows = await asyncio.to_thread(dump, old.admin)
    assert rows["receiver_inbox"]
    assert rows["receiver_receipts"]

    backup = await asyncio.to_thread(take, old.dsn, whose, "--single-transaction")
    async with loading(new.dsn, backup) as load:
        await load.finish()
    assert await asyncio.to_thread(dump, new.admin) == rows
    assert await new.sql(INDEXES) == await fresh.sql(INDEXES)

    code, said = await ran(new, "bind")  # the database has another name
    assert code == 0, said
    async with new.working(app=APP):
        await until_idle(new)
        code, said = await ran(new, "status")
    assert code == 0, said
    assert await new.notes() == sorted((key, said) for key in keys for said in ("first", "second", "first 完成"))
