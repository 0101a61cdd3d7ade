"""The whole way from an embedded Orbit to a separate one, with real processes and both kinds of mysqldump."""

import asyncio
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from orbit.sandbox import PLATFORM_PRIVILEGES
from tests.integration.docs.host import debian_program
from tests.support.contract.pages import Page
from tests.support.database.admin import sql
from tests.support.platform.nodes import NodeProcess
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.commands import ran

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MOVE, CLEAN_UP = Page("separate.md").blocks("From an embedded Orbit to a separate one")
KEPT = (
    "SELECT subscription_id, binding FROM {}subscriptions",
    "SELECT schedule_id, name, next_at FROM {}schedules",
    "SELECT task_id, state, available_at FROM {}tasks WHERE operation_key = 'delayed'",
)


@pytest.fixture
def orbit_dsn(mysql):
    database = mysql.create_database("orbit")
    yield mysql.create_account(database, (*PLATFORM_PRIVILEGES, "DROP"))
    mysql.drop_database(database)


@pytest.fixture(params=["MySQL", "MariaDB"])
def administrator(request, embedded, orbit_dsn, tmp_path):
    """A function that runs commands in the shell of MySQL's administrator."""
    ((host, port),) = embedded.admin.hosts
    login = f"--no-defaults --host={host} --port={port} --user={embedded.admin.user}"
    replacements = {" shop": f" {embedded.dsn.database}", "mysql orbit": f"mysql {orbit_dsn.database}"}
    if request.param == "MySQL":
        dump = f"{shlex.join(debian_program('mysql-client-core', 'usr/bin/mysqldump'))} {login}"
    else:
        dump = f"mariadb-dump {login}"
    prelude = f'mysql() {{ mariadb {login} "$@"; }}; mysqldump() {{ {dump} "$@"; }}'
    variables = embedded.variables | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "MYSQL_PWD": embedded.admin.password,
        "ORBIT_MYSQL_DSN": orbit_dsn.render(),
    }

    async def run(commands):
        for old, new in replacements.items():
            commands = commands.replace(old, new)
        words = ("bash", "-e", "-o", "pipefail", "-c", f"{prelude}\n{commands}")
        await asyncio.to_thread(subprocess.run, words, cwd=tmp_path, env=variables, check=True, timeout=300)

    return run


async def stop(worker):
    worker.send(signal.SIGTERM)
    assert (await worker.ended())[0] == 0


async def test_a_separate_orbit_goes_on_with_all_that_was_waiting(embedded, orbit_dsn, administrator, tmp_path):
    async def until_noted(*keys):
        await eventually(embedded.notes, lambda notes: len(notes) >= len(keys))
        assert await embedded.notes() == sorted((key, "sent") for key in keys)

    embedded.variables["JOBS_CRON"] = "0 0 29 2 *"
    await embedded.commit(jobs.mail.statement(key="done"))
    async with embedded.working() as worker:
        await until_noted("done")
        await stop(worker)
    await embedded.commit(
        jobs.mail.statement(key="waiting", concurrency_key="customer-1"),
        jobs.mail.statement(key="delayed", delay_s=3_600),
    )
    async with embedded.working("--queues", "slow") as worker:
        waiting = "SELECT 1 FROM orbit_tasks WHERE state = 'WAITING'"
        await eventually(lambda: embedded.sql(waiting), lambda rows: len(rows) == 2)
        await stop(worker)
    await embedded.commit(jobs.mail.statement(key="unsent"))
    before = [await sql(embedded.admin, one.format("orbit_")) for one in KEPT]
    assert [len(rows) for rows in before] == [1, 1, 1]

    await administrator(MOVE)

    async with NodeProcess(orbit_dsn) as node:
        separate = {"ORBIT_URL": node.base_url, "ORBIT_CREDENTIALS_FILE": str(tmp_path / "orbit.credentials.json")}
        async with embedded.working(**separate):
            await until_noted("done", "waiting", "unsent")
            assert [await sql(orbit_dsn, one.format("")) for one in KEPT] == before

            await administrator(CLEAN_UP)

            assert await embedded.sql("SHOW TABLES LIKE '%orbit%'") == []
            await sql(orbit_dsn, "UPDATE tasks SET available_at = created_at WHERE operation_key = 'delayed'")
            await until_noted("done", "waiting", "unsent", "delayed")
            (status,) = await ran("status", variables=embedded.variables | separate)
            assert status.code == 0, status
