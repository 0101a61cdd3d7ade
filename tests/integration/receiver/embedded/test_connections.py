"""A worker whose account may have few connections."""

import asyncio
from statistics import median

import httpx
import pytest

from orbit.sandbox.mysql.ports import free_port
from tests.support.page_login import AUTH
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs

COUNT = "SELECT COUNT(*) AS open FROM performance_schema.processlist WHERE user = %s"


async def limit(embedded, most):
    await embedded.sql(f"ALTER USER %s WITH MAX_USER_CONNECTIONS {most}", embedded.dsn.user)


def warnings_of_limit(worker):
    return [line for line in worker.log if "max_user_connections" in line]


@pytest.mark.long
async def test_the_start_warns_with_the_figures_and_the_setting(embedded):
    await limit(embedded, 10)
    async with embedded.working("--concurrency", "2") as worker:
        (warning,) = warnings_of_limit(worker)
    assert (warning["max_user_connections"], warning["own"], warning["of_tasks"]) == (10, 16, 2)
    assert "RECEIVER_MAX_CONNECTIONS=4" in warning["todo"]


@pytest.mark.long
@pytest.mark.parametrize(("chosen", "account"), [(4, 10), (4, 4), (2, 10)])
async def test_four_connections_are_enough_for_the_receiver_the_node_and_the_pages(embedded, chosen, account):
    keys = [f"order-{number}" for number in range(100)]
    await embedded.commit(*(jobs.charge.statement(jobs.Charge(100), key=key) for key in keys))
    await limit(embedded, account)
    counts, port = [], free_port()

    async def notes():
        counts.append((await embedded.sql(COUNT, embedded.dsn.user))[0]["open"])
        return await embedded.notes()

    async def look():
        async with httpx.AsyncClient(auth=AUTH, base_url=f"http://127.0.0.1:{port}", timeout=60) as client:
            return {(await client.get(path)).status_code for path in ("/", "/list", "/results", "/tasks/orbit") * 2}

    options = ("--concurrency", "2", "--page", f"127.0.0.1:{port}")
    async with embedded.working(*options, RECEIVER_MAX_CONNECTIONS=str(chosen)) as worker:
        all_noted = eventually(notes, lambda found: len(found) >= 2 * len(keys), within_s=120)
        found, statuses = await asyncio.gather(all_noted, look())
    assert [key for key, _ in found] == sorted([*keys, *(f"mail-{key}" for key in keys)])
    assert statuses == {200}
    assert 0 < median(counts) <= 4  # the server still lists a connection for a moment after it was closed
    assert not [line for line in worker.log if line["level"] == "error"]
    assert bool(warnings_of_limit(worker)) == (account == 4)
