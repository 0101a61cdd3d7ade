"""One of two hosts with an embedded Orbit goes silent while it has locks.

Only its own tasks wait longer than 10 s. If it was applying results, the later ones wait for its leases.
"""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest

from orbit.mysql.connection.blocking import connect
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.apps import row_lock_jobs as jobs
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures
from toxiproxy import MySQLProxy, Point

pytestmark = [pytest.mark.long, pytest.mark.timeout(180)]

LONGEST_WAIT_S = 10
LONGEST_TAKEOVER_S = 36
SESSIONS = (
    "SELECT processlist_id AS id FROM performance_schema.data_locks JOIN performance_schema.threads USING (thread_id)"
    " WHERE object_schema = DATABASE() AND object_name = %s AND lock_type = 'RECORD' AND lock_status = %s"
)


@pytest.fixture
async def shop(embedded):  # noqa: F811
    for statement in jobs.SCHEMA:
        await embedded.sql(statement)
    return embedded


@pytest.fixture
async def hosts(shop, tmp_path):
    """The proxies of two workers, by the workers' pids. Each carries all connections of its worker and its node."""
    async with AsyncExitStack() as stack:
        proxies = {}
        for _ in range(2):
            proxy = await stack.enter_async_context(MySQLProxy(*shop.dsn.hosts[0]))
            variables = {
                "ORBIT_RECEIVER_DSN": shop.dsn.with_host("127.0.0.1", proxy.port).render(),
                jobs.FOLDER_VARIABLE: str(tmp_path),
            }
            worker = await stack.enter_async_context(shop.working(app=f"{jobs.__name__}:app", **variables))
            proxies[worker.pid] = proxy
        yield proxies


async def has_lock(shop, proxy, table, status="GRANTED"):
    """Whether a session behind this proxy has a lock on a row of the table, or waits for one."""
    own = {entry.thread_id for entry in proxy.journal.at(Point.LOGIN)}
    return any(row["id"] in own for row in await shop.sql(SESSIONS, table, status))


async def send(shop, number, *, counts=False):
    await shop.commit(jobs.timed.statement({"number": number, "counts": counts, "sent_at": time.time()}))


async def longest_wait_of_new_tasks(shop, *, counts=False):
    """Send tasks for a few seconds, which the silent host cannot take. Return the waits of tasks and of results."""
    numbers = range(1, 9)
    for number in numbers:
        await send(shop, number, counts=counts and number % 2 == 1)
        await asyncio.sleep(0.5)
    rows = await eventually(
        lambda: shop.sql("SELECT task_s, result_s FROM waits WHERE number > 0"),
        lambda rows: len(rows) == len(numbers),
        within_s=60,
    )
    return max(row["task_s"] for row in rows), max(row["result_s"] for row in rows)


def application(shop):
    return connect(shop.admin, autocommit=False, row_lock_s=LONGEST_WAIT_S, metadata_lock_s=LONGEST_WAIT_S)


async def test_while_it_holds_the_row_of_the_subscription(shop, hosts):
    silent, _ = hosts.values()
    # Its claim waits for the test's lock, so it gets the row just after its cable was pulled.
    with await asyncio.to_thread(application, shop) as holder:
        await asyncio.to_thread(holder.cursor().execute, "SELECT 1 FROM orbit_subscriptions FOR UPDATE")
        await send(shop, 0)
        await eventually(lambda: has_lock(shop, silent, "orbit_subscriptions", "WAITING"))
        silent.dark = True
    await eventually(lambda: has_lock(shop, silent, "orbit_subscriptions"))

    assert max(await longest_wait_of_new_tasks(shop)) < LONGEST_WAIT_S


async def test_while_a_result_function_holds_a_row_of_the_application(shop, hosts, tmp_path):
    def view():
        with application(shop) as connection:
            connection.cursor().execute(jobs.COUNT)
            connection.commit()

    await shop.commit(jobs.holding.statement())
    await until(lambda: any(tmp_path.glob("*.pid")))
    silent = hosts[int(next(tmp_path.glob("*.pid")).stem)]
    silent.dark = True
    (tmp_path / "open").touch()
    assert await has_lock(shop, silent, "stock")

    _, (task_s, result_s) = await asyncio.gather(asyncio.to_thread(view), longest_wait_of_new_tasks(shop, counts=True))
    assert task_s < LONGEST_WAIT_S
    assert result_s < LONGEST_TAKEOVER_S

    # Its own result has come first, when the lease of its delivery had ended, and counts once.
    counts = 1 + 1 + 4  # it, the view, and every other new task
    assert await shop.sql("SELECT count FROM stock") == [{"count": counts}]
