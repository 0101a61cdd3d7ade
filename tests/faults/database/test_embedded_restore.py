"""One dump of the application's database restores an embedded Orbit, also under a worker that is restarted."""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import subprocess
import threading
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
from sqlalchemy import text

from tests.integration.docs.host import debian_program
from tests.support.database import admin
from tests.support.database.dump import dump, load_table
from tests.support.processes.waiting import eventually, wait_until_gone
from tests.support.receiver.apps import wallet_jobs as shop
from tests.support.receiver.fixtures.embedded import Embedded, embedded, node_of, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message

pytestmark = pytest.mark.long

APP = f"{shop.__name__}:app"
HALTED = message("ended by a restore")
WAITING = message("waiting for a restore")
FENCES = ("0_orbit_fence", "0_receiver_fence")
LEASES_S = 90.0
"""A dump has leased tasks and deliveries, which wait until their leases are over."""


def mysqldump(whose):
    if whose == "MariaDB":
        return ("mariadb-dump", "--no-defaults")
    program = debian_program("mysql-client-core", "usr/bin/mysqldump")
    return (*program, "--no-defaults", "--no-login-paths", "--set-gtid-purged=OFF")


def login(dsn):
    ((host, port),) = dsn.hosts
    return ("-h", host, "-P", str(port), "-u", dsn.user, dsn.database), os.environ | {"MYSQL_PWD": dsn.password}


def take(dsn, whose, *options):
    words, environment = login(dsn)
    command = (*mysqldump(whose), "--no-tablespaces", *options, *words)
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True, timeout=120).stdout


class Load:
    """A client that gets a dump piece by piece."""

    def __init__(self, client, rest):
        self._client, self._rest = client, rest

    async def until(self, table, *, dropped=False):
        """Load what comes before this table, and perhaps its DROP."""
        statement = f"DROP TABLE IF EXISTS `{table}`;\n".encode()
        at = self._rest.index(statement) + dropped * len(statement)
        piece, self._rest = self._rest[:at], self._rest[at:]
        self._client.stdin.write(piece + b"SELECT 'here';\n")
        assert await asyncio.wait_for(self._client.stdout.readline(), 60) == b"here\n"

    async def finish(self):
        await asyncio.wait_for(self._client.communicate(self._rest), 60)
        assert self._client.returncode == 0


@asynccontextmanager
async def loading(dsn, backup):
    words, environment = login(dsn)
    client = await asyncio.create_subprocess_exec(
        *("mariadb", "--no-defaults", "--unbuffered", "--skip-column-names", *words),
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    try:
        yield Load(client, backup)
    finally:
        if client.returncode is None:
            client.kill()
        await client.communicate()


async def empty_database(server):
    database = await asyncio.to_thread(server.create_database, "embedded")
    dsn = await asyncio.to_thread(server.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
    return Embedded(database.admin, dsn)


async def open_shop(site, folder):
    for table in shop.TABLES:
        await site.sql(table)
    site.ticks = folder / "ticks"
    site.ticks.touch()
    site.variables |= {"TICKS": str(site.ticks), "ORBIT_LEASE": "10s"}


@pytest.fixture
async def site(embedded, tmp_path):  # noqa: F811
    await open_shop(embedded, tmp_path)
    return embedded


@asynccontextmanager
async def booking(site):
    """Commit bookings, each with its task, up to 50 a second."""
    stop = threading.Event()

    def book():
        with engine_of(site.dsn).connect() as connection:
            for number in itertools.count():
                connection.execute(text("INSERT INTO bookings VALUES (:id)"), {"id": number})
                connection.execute(shop.credit.statement(number))
                connection.execute(shop.tick.statement())
                connection.commit()
                if stop.wait(0.02):
                    return

    sending = asyncio.create_task(asyncio.to_thread(book))
    try:
        yield
    finally:
        stop.set()
        await sending


async def column(site, query):
    return [value for (value,) in await admin.sql(site.admin, query)]


async def credited(site):
    return await column(site, "SELECT booking FROM wallet_credits ORDER BY booking")


async def until_raised(site):
    """Wait until both fences differ from those of all dumps so far, and the worker has seen that."""
    for table in FENCES * 2:
        read = partial(site.sql, f"SELECT * FROM {table}")
        before = await read()
        await site.commit(shop.tick.statement())
        await eventually(read, before.__ne__)


async def backup_under_load(site, whose, *options):
    """Take a dump while tasks run, and return it when more of them have taken effect."""
    await eventually(lambda: credited(site), lambda rows: len(rows) >= 30)
    backup = await asyncio.to_thread(take, site.dsn, whose, *options)
    before = len(await credited(site))
    await eventually(lambda: credited(site), lambda rows: len(rows) >= before + 30)
    await until_raised(site)
    return backup


async def ran(site, *command):
    async with ReceiverProcess(*command, variables=site.variables) as process:
        code, out = await process.ended()
    return code, f"{out} {process.noise}"


async def until_idle(site):
    unfinished = (
        "SELECT CONCAT('row ', state) FROM receiver_outbox WHERE state <> 'submitted'"
        " UNION SELECT CONCAT(handler, ' ', state) FROM orbit_tasks WHERE state <> 'SUCCEEDED'"
        " UNION SELECT CONCAT('delivery ', state) FROM orbit_deliveries WHERE state <> 'ACKED'"
    )
    await eventually(lambda: column(site, unfinished), [].__eq__, within_s=LEASES_S)


async def assert_each_once(site, worker):
    await until_idle(site)  # so that a second effect would have come
    assert await credited(site) == await column(site, "SELECT id FROM bookings ORDER BY id")
    code, said = await ran(site, "status")
    assert code == 0, said
    assert "replay" not in f"{said} {worker.log}"


@pytest.mark.parametrize(
    ("whose", "options"), [("MariaDB", ["--single-transaction"]), ("MySQL", ["--single-transaction"]), ("MariaDB", [])]
)
async def test_a_dump_under_load_is_loaded_after_a_stop(site, whose, options):
    async with site.working(app=APP) as worker:
        async with booking(site):
            backup = await backup_under_load(site, whose, *options)
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
    latest = await credited(site)
    async with loading(site.dsn, backup) as load:
        await load.finish()
    restored = await credited(site)
    assert len(restored) < len(latest)
    async with site.working(app=APP) as worker:
        await assert_each_once(site, worker)


async def test_a_dump_is_loaded_into_an_empty_database_with_another_name(site, mysql):
    async with site.working(app=APP), booking(site):
        backup = await backup_under_load(site, "MariaDB", "--single-transaction")
    other = await empty_database(mysql)
    other.variables = site.variables | other.variables
    async with loading(other.dsn, backup) as load:
        await load.finish()
    code, said = await ran(other, "bind")
    assert code == 0, said
    async with other.working(app=APP) as worker:
        await assert_each_once(other, worker)


@pytest.mark.parametrize("whose", [pytest.param("MariaDB", marks=pytest.mark.medium), "MySQL"])
async def test_nothing_starts_or_commits_while_a_dump_is_loaded_under_a_worker(site, whose):
    async def checksums():
        tables = ", ".join(await column(site, "SHOW TABLES"))
        return await admin.sql(site.admin, f"CHECKSUM TABLE {tables}")

    async def assert_refused(*command):
        code, said = await ran(site, *command)
        assert (code, "backup is being loaded" in said) == (1, True), said

    async with site.working(app=APP) as old, AsyncExitStack() as stack:
        node = node_of(old.pid)
        async with booking(site):
            backup = await backup_under_load(site, whose, "--single-transaction")
            load = await stack.enter_async_context(loading(site.dsn, backup))
            await load.until("bookings")
        await site.commit(shop.tick.statement())
        held = await checksums()
        await old.logged(HALTED)
        assert (await old.ended())[0] == 1
        await asyncio.to_thread(wait_until_gone, node)
        ticks = site.ticks.read_text()

        new = await stack.enter_async_context(ReceiverProcess("work", APP, variables=site.variables))
        await new.logged(WAITING)
        for command in (["status"], ["migrate"], ["init", "--embedded"]):
            await assert_refused(*command)
        assert await checksums() == held

        # Without the record of the mode, a start must not end as after a wrong setting.
        await load.until("receiver_state", dropped=True)
        await assert_refused("work", APP)
        assert (site.ticks.read_text(), len(new.log)) == (ticks, 1)

        await load.finish()
        await new.logged(message("working"))
        await assert_each_once(site, new)
        assert "replay" not in str(old.log)


@pytest.mark.parametrize("table", FENCES)
async def test_each_side_ends_the_worker_by_itself(site, table):
    """Either can be the first to notice. A row that the relay marks after a load would lose its task."""
    async with site.working(app=APP) as worker:
        node = node_of(worker.pid)
        rows = (await asyncio.to_thread(dump, site.admin))[table]
        await until_raised(site)
        await until_idle(site)
        ticks = site.ticks.read_text()
        await asyncio.to_thread(load_table, site.admin, table, rows)
        await site.commit(shop.tick.statement(key="late"))
        await worker.logged(HALTED)
        assert (await worker.ended())[0] == 1
        await asyncio.to_thread(wait_until_gone, node)
    assert await site.sql("SELECT state FROM receiver_outbox WHERE operation_key = 'late'") == [{"state": "waiting"}]
    assert await column(site, "SELECT paused FROM 0_receiver_fence") == [0]
    if table == min(FENCES):  # only Orbit's fence guards a start, and a dump replaces that one first
        assert site.ticks.read_text() == ticks


async def test_routine_work_and_a_crash_of_mysql_do_not_end_a_worker(own_mysql, tmp_path):
    own = await empty_database(own_mysql)
    await own.install()
    await open_shop(own, tmp_path)
    async with own.working(app=APP) as worker:
        async with booking(own):
            await backup_under_load(own, "MySQL")  # it locks all tables
            await own.sql("OPTIMIZE TABLE " + ", ".join(await column(own, "SHOW TABLES")))
        await asyncio.to_thread(own_mysql.control.kill)
        await asyncio.to_thread(own_mysql.control.start)
        await assert_each_once(own, worker)
        await until_raised(own)
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
