"""Real web servers with default pools take orders, while a web worker and a task worker are killed."""

import asyncio
import os
import signal
import socket
import sys
from collections import Counter
from contextlib import asynccontextmanager

import httpx
import pytest

from tests.support.checkout import ROOT
from tests.support.database.admin import sql
from tests.support.django_once.site import UNFINISHED, UNSUCCESSFUL
from tests.support.processes.waiting import SANDBOX_START_S, eventually, until
from tests.support.receiver.fixtures.embedded import install_embedded
from tests.support.receiver.fixtures.process import ReceiverProcess, message

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SITE = "tests.support.web_orders"
REQUESTS, AT_ONCE = 400, 100
KILLING_ORDER = REQUESTS // 2 + 3
SERVERS = {
    "uvicorn": f"--workers 2 --fd {{}} --no-access-log --timeout-worker-healthcheck 60 {SITE}.with_fastapi:app",
    "gunicorn": f"--workers 2 --threads 50 --bind fd://{{}} --no-control-socket {SITE}.with_flask:app",
}


@pytest.fixture
async def dsn(mysql):
    database = await asyncio.to_thread(mysql.create_database, "orders")
    dsn = await asyncio.to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
    await install_embedded(dsn)
    await sql(dsn, "CREATE TABLE orders (id INT PRIMARY KEY)")
    await sql(dsn, "CREATE TABLE shipments (order_id INT, pid INT)")  # a unique key would hide a doubled row
    yield dsn
    await asyncio.to_thread(mysql.drop_database, database)


@asynccontextmanager
async def serving(server, variables):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", server, *SERVERS[server].format(listener.fileno()).split()),
            cwd=ROOT,
            env=variables,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            # Without idle connections, only the kill can leave a request without an answer.
            limits = httpx.Limits(max_keepalive_connections=0)
            async with httpx.AsyncClient(base_url=url, timeout=90, limits=limits, trust_env=False) as client:
                yield client
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()


@asynccontextmanager
async def working(variables):
    async with ReceiverProcess("work", "-A", f"{SITE}.tasks:app", "-c", "4", variables=variables) as worker:
        await worker.logged(message("working"), within_s=SANDBOX_START_S)
        yield worker


def fate_of(order_id):
    return "killed" if order_id == KILLING_ORDER else {0: "refused", 5: "cancelled"}.get(order_id % 10, "committed")


async def place_orders(client, server, statuses):
    order_ids = iter(range(REQUESTS))

    async def customer():
        for order_id in order_ids:
            is_async = server == "uvicorn" and order_id % 3 and order_id != KILLING_ORDER
            try:
                answer = await client.post(f"/{'async' if is_async else 'plain'}/{order_id}/{fate_of(order_id)}")
                statuses[order_id] = answer.status_code
            except (httpx.NetworkError, httpx.RemoteProtocolError):
                statuses[order_id] = None

    await asyncio.gather(*(customer() for _ in range(AT_ONCE)))


async def kill_in_two_tasks(worker, folder):
    """Return the order and the process of the task that has committed, and those of the one that has not."""
    for point in ("before_commit", "after_commit"):
        (folder / f"armed.{point}").touch()
    await until(lambda: len(list(folder.glob("reached.*"))) == 2)
    worker.send(signal.SIGKILL)
    assert (await worker.ended())[0] == -signal.SIGKILL
    return [tuple(map(int, path.name.split(".")[2:])) for path in sorted(folder.glob("reached.*"))]


@pytest.mark.parametrize("server", SERVERS)
async def test_each_committed_order_has_one_effect_and_no_other_has_any(dsn, tmp_path, capfd, server):
    variables = {"ORBIT_RECEIVER_DSN": dsn.render(), "SITE_FOLDER": str(tmp_path)}
    statuses = {}
    async with serving(server, variables) as client, working(variables) as first, asyncio.TaskGroup() as group:
        placing = group.create_task(place_orders(client, server, statuses))
        await eventually(lambda: sql(dsn, "SELECT 1 FROM shipments LIMIT 1"), within_s=SANDBOX_START_S)
        committed, uncommitted = await kill_in_two_tasks(first, tmp_path)
        async with working(variables):
            await placing
            await eventually(lambda: sql(dsn, f"{UNFINISHED} LIMIT 1"), lambda rows: not rows, within_s=300)

    orders = {order_id for (order_id,) in await sql(dsn, "SELECT id FROM orders")}
    shipments = await sql(dsn, "SELECT order_id, pid FROM shipments")
    assert Counter(order_id for order_id, _ in shipments) == Counter(orders)
    assert (committed in shipments, uncommitted in shipments) == (True, False)
    assert not await sql(dsn, UNSUCCESSFUL)

    assert {fate_of(order_id) for order_id in orders} == {"committed"}
    answered = {order_id: status for order_id, status in statuses.items() if status is not None}
    assert answered == {order_id: 200 if order_id in orders else 409 for order_id in answered}
    assert KILLING_ORDER not in answered
    assert len(answered) >= REQUESTS - AT_ONCE
    assert "Not sent" not in capfd.readouterr().err
    print(f"{len(orders)} orders; statuses: {Counter(statuses.values())}")
