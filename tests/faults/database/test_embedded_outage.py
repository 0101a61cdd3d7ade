"""With its defaults, `receiver work` with an embedded Orbit outlasts a whole minute without MySQL."""

import asyncio
import socket
import time

import httpx
import pytest

from tests.support.processes.waiting import eventually, until
from tests.support.receiver.apps import gated_jobs
from tests.support.receiver.fixtures.embedded import Embedded, node_of
from tests.support.receiver.fixtures.process import message

OUTAGE_S = 60
WATCHDOG_S = 20
GATES = ["during", "after"] * 11
APART_S = 0.8
"""The tasks begin one after the other, so that the outage meets their leases in every phase between two renewals."""


@pytest.fixture
async def shop(own_mysql):
    database = await asyncio.to_thread(own_mysql.create_database, "embedded")
    shop = Embedded(database.admin, await asyncio.to_thread(own_mysql.create_account, database, ["ALL PRIVILEGES"]))
    await shop.install()
    return shop


@pytest.fixture
def systemd(tmp_path_factory):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path_factory.mktemp("systemd") / "notify"))
        listener.setblocking(False)
        yield listener


async def seems_alive(systemd, address):
    """Fail if systemd or a liveness probe would restart the process."""
    async with asyncio.timeout(WATCHDOG_S), httpx.AsyncClient(trust_env=False, timeout=None) as probe:
        while await asyncio.get_running_loop().sock_recv(systemd, 100) != b"WATCHDOG=1":
            pass
        assert (await probe.get(f"http://{address}/livez")).status_code == 200


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_no_task_and_no_result_is_lost_while_mysql_hangs_for_a_minute(own_mysql, shop, systemd, tmp_path):
    (calls := tmp_path / "calls").touch()
    variables = {
        gated_jobs.FOLDER_VARIABLE: str(tmp_path),
        "NOTIFY_SOCKET": systemd.getsockname(),
        "WATCHDOG_USEC": str(WATCHDOG_S * 1_000_000),
    }
    async with shop.working("--http", "127.0.0.1:0", app=f"{gated_jobs.__name__}:app", **variables) as process:
        node = node_of(process.pid)
        (listening,) = await process.logged(message("monitoring"))
        for number, gate in enumerate(GATES):
            await shop.commit(gated_jobs.ordinary.statement(gate, key=f"task-{number}"))
            await asyncio.sleep(APART_S)
        await until(lambda: calls.read_text().count("ordinary") == len(GATES))
        await shop.commit(gated_jobs.once.statement("during"))
        await until(lambda: "once" in calls.read_text())
        await shop.commit(gated_jobs.quick.statement("during"))
        await until(lambda: "result" in calls.read_text())

        await asyncio.to_thread(own_mysql.control.pause)
        back = asyncio.get_running_loop().call_later(OUTAGE_S, own_mysql.control.resume)
        try:
            (tmp_path / "during").touch()
            began = time.monotonic()
            while time.monotonic() - began < OUTAGE_S:
                await seems_alive(systemd, listening["address"])
        finally:
            back.cancel()
            await asyncio.to_thread(own_mysql.control.resume)
        await process.logged(message("database unavailable"))

        # Wait until every lease would have ended without a renewal.
        renewed = (
            "SELECT 1 FROM orbit_attempts WHERE ended_at IS NULL AND started_at > UTC_TIMESTAMP() - INTERVAL 76 SECOND"
        )
        await eventually(lambda: shop.sql(renewed), lambda rows: not rows)
        (tmp_path / "after").touch()
        wanted = [("once", "during"), ("result", "during"), *((f"task-{n}", gate) for n, gate in enumerate(GATES))]
        await eventually(shop.notes, lambda notes: notes == sorted(wanted), within_s=60)
        deliveries = await eventually(
            lambda: shop.sql("SELECT state, attempts FROM orbit_deliveries"),
            lambda rows: {row["state"] for row in rows} == {"ACKED"},
            within_s=60,
        )
        assert node_of(process.pid) == node
    assert calls.read_text().count("ordinary") == len(GATES)
    assert calls.read_text().count("result") > 1, "its first transaction was to fail"
    assert max(row["attempts"] for row in deliveries) <= 2
