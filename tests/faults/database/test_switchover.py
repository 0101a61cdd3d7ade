"""After a switchover, the old primary stays up and read-only, and no longer replicates. No connection breaks."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from orbit.mysql.connection import hosts
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.sandbox import mysql_server
from receiver.celery.sending import own_connection
from receiver.outbox.connections import IS_READ_ONLY
from receiver.outbox.outages import OutageWaiter, waiting_out_outages
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually, wait_until
from tests.support.receiver.fixtures.database_loop_project import Project
from toxiproxy import MySQLProxy

OLD, NEW = [(1,)], [(2,)]
WHICH = "SELECT @@server_id"


class Pair:
    """A primary with a replica. `dsns` has an account for each way to name them."""

    def __init__(self, old, new, proxy):
        self.old, self.new, self._proxy = old.admin, new.admin, proxy
        self.account = old.create_account(old.create_database("shop"), ["ALL PRIVILEGES"])
        self.dsns = {
            "one address": self.account.with_host("127.0.0.1", proxy.port),
            "several hosts": replace(self.account, hosts=(*self.old.hosts, *self.new.hosts)),
        }

    async def promote_replica(self):
        await sql(self.old, "SET GLOBAL super_read_only = ON")
        name, size, *_ = (await sql(self.old, "SHOW BINARY LOGS"))[-1]
        assert await sql(self.new, "SELECT SOURCE_POS_WAIT(%s, %s, 60) >= 0", name, size) == [(1,)]
        for statement in ("STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF"):
            await sql(self.new, statement)

    def move_address(self):
        self._proxy.upstream = self.new.hosts[0]


@pytest.fixture
def replica():
    with mysql_server(own=True) as server:
        yield server


@pytest.fixture
async def pair(own_mysql, replica):
    old, new = own_mysql, replica
    await sql(old.admin, "CREATE USER copy IDENTIFIED BY 'copy'")
    await sql(old.admin, "GRANT REPLICATION SLAVE ON *.* TO copy")
    name, size, *_ = (await sql(old.admin, "SHOW BINARY LOGS"))[-1]
    await sql(new.admin, "SET GLOBAL server_id = 2, GLOBAL super_read_only = ON")
    await sql(
        new.admin,
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = %s, SOURCE_PORT = %s, SOURCE_USER = 'copy',"
        " SOURCE_PASSWORD = 'copy', SOURCE_LOG_FILE = %s, SOURCE_LOG_POS = %s, GET_SOURCE_PUBLIC_KEY = 1",
        *(*old.admin.hosts[0], name, size),
    )
    await sql(new.admin, "START REPLICA")
    async with MySQLProxy(*old.admin.hosts[0]) as proxy:
        yield await asyncio.to_thread(Pair, old, new, proxy)


async def server_of(lane):
    return await lane.read(lambda tx: tx.fetch(Statement(WHICH)), budget_s=30)


@pytest.mark.medium
@pytest.mark.parametrize("asks_itself", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_connections_that_only_read_follow_an_address_that_moves_late(pair, monkeypatch, asks_itself):
    dsn = pair.dsns["one address"]
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", dsn.render())
    monkeypatch.setattr(
        own_connection, "is_django_app_configured", lambda: False
    )  # another test may have set Django up
    monkeypatch.setattr(hosts, "TRUSTED_S", 0)
    query = f"{WHICH} UNION ALL SELECT NULL FROM DUAL WHERE {IS_READ_ONLY}" if asks_itself else WHICH
    fetch = partial(asyncio.to_thread, own_connection.fetch, query, {})
    of_pool = partial(Lane, dsn, hosts=hosts.Hosts(dsn.hosts))
    async with Lane(dsn, only_reads=True) as reader, of_pool() as early, of_pool() as late:
        assert await server_of(reader) == await server_of(reader) == await server_of(early) == await fetch() == OLD
        assert reader.tally.opened == 1, "a connection to the primary is kept, and with it its named locks"

        await pair.promote_replica()
        assert await server_of(reader) == await fetch() == OLD, "a page can still be shown"
        with waiting_out_outages(OutageWaiter(lambda _: pair.move_address())):
            assert await fetch() == NEW, "a task waits for the primary"
        assert await server_of(reader) == NEW

        monkeypatch.setattr(hosts, "TRUSTED_S", 3600)
        assert await server_of(late) == await server_of(early) == NEW, "no lane of a pool stays behind another"


SENDER = """
import pathlib, sys, time
from celery import chord

def flow():
    large = "x" * 1_000_000
    assert length.delay(large).get(timeout=30) == len(large)
    assert chord([length.s("a"), length.s("b")], length.s()).delay().get(timeout=30) == 2
    assert app.control.ping(timeout=30, limit=1)

flow()
print("ready", file=sys.stderr, flush=True)
while not pathlib.Path({switched!r}).exists():
    time.sleep(0.05)
assert app.AsyncResult("sent-by-another").get(timeout=30) == 3
flow()
"""


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("way", "with_django"), [("one address", True), ("one address", False), ("several hosts", False)]
)
async def test_an_idle_worker_and_a_reader_of_results_follow(pair, tmp_path, way, with_django):
    """The reader of results writes nothing after the switchover until it has read a result from the new primary."""
    project, switched = Project(pair.dsns[way], with_django=with_django), tmp_path / "switched"
    await Project(pair.account, with_django=with_django).install()  # the proxy does not follow DDL
    async with project.worker("-c", "1"), project.script(SENDER.format(switched=str(switched))) as sender:
        await asyncio.to_thread(wait_until, lambda: "ready" in "".join(sender.noise), "a first flow", deadline_s=180)
        is_idle = "SELECT MAX(raised_at) > MAX(accepted_at) FROM 0_receiver_fence, receiver_inbox"
        await eventually(lambda: sql(pair.account, is_idle), [(1,)].__eq__)
        await pair.promote_replica()
        pair.move_address()
        await project.run("length.apply_async(('abc',), task_id='sent-by-another')")
        switched.touch()
        code, _ = await sender.ended(within_s=120)
        assert code == 0, sender.noise
        in_use = "SELECT info FROM performance_schema.processlist WHERE user = %s AND time < 6"
        await eventually(lambda: sql(pair.old, in_use, pair.account.user), [].__eq__, within_s=60)
    tasks = f"SELECT DISTINCT state, attempt_count FROM {pair.account.database}.orbit_tasks"
    assert await sql(pair.new, tasks) == [("SUCCEEDED", 1)]
