"""The commands of docs/repairs.md, run as printed, with an embedded Orbit."""

import asyncio
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.docs.host import debian_program
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.embedded import APP, embedded, own_database  # noqa: F401 - fixtures

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

PAGE = Page("repairs.md")
FILL_TOTALS = """
def fill_totals(tx, event):
    tx.execute("INSERT INTO notes (task_key, said) VALUES (:key, 'rebuilt')", {"key": event.key})
"""


async def run(commands, embedded, folder, dump=("mariadb-dump",)):  # noqa: F811
    """Run commands in a shell, with the application's own account."""
    ((host, port),) = embedded.dsn.hosts
    login = f"--no-defaults --host={host} --port={port} --user={embedded.dsn.user}"
    prelude = f'mysql() {{ mariadb {login} "$@"; }}; mysqldump() {{ {shlex.join(dump)} {login} "$@"; }}'
    variables = embedded.variables | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "MYSQL_PWD": embedded.dsn.password,
        "RECEIVER_HANDLER": APP,
    }
    script = f"{prelude}\n{commands.replace(' shop ', f' {embedded.dsn.database} ')}"
    await asyncio.to_thread(subprocess.run, ("bash", "-ec", script), cwd=folder, env=variables, check=True, timeout=300)


async def work_until(embedded, *keys):  # noqa: F811
    async with embedded.working():
        await eventually(embedded.notes, lambda notes: [key for key, _ in notes] == list(keys))
        await eventually(
            lambda: embedded.sql("SELECT 1 FROM orbit_deliveries WHERE state IN ('PENDING', 'LEASED')"),
            lambda rows: not rows,
        )


@pytest.mark.parametrize("whose", ["MariaDB", "MySQL"])
async def test_a_restore_needs_no_replay(embedded, tmp_path, whose):  # noqa: F811
    dump = debian_program("mysql-client-core", "usr/bin/mysqldump") if whose == "MySQL" else ("mariadb-dump",)
    back_up, load = PAGE.blocks("Restore with an embedded Orbit")
    await embedded.commit(jobs.moody.statement(["ok"], key="done"))
    await work_until(embedded, "done")
    await embedded.commit(jobs.moody.statement(["ok"], key="waiting"))
    await run(back_up, embedded, tmp_path, dump)
    await embedded.commit(jobs.moody.statement(["ok"], key="later"))
    await work_until(embedded, "done", "later", "waiting")

    await run(load, embedded, tmp_path)

    await work_until(embedded, "done", "waiting")
    await run("receiver status", embedded, tmp_path)


async def test_a_table_is_rebuilt_after_reopening(embedded, tmp_path):  # noqa: F811
    (tmp_path / "results.py").write_text(FILL_TOTALS)
    await embedded.commit(jobs.moody.statement(["ok"], key="done"))
    await work_until(embedded, "done")
    (subscription,) = await embedded.sql("SELECT subscription_id FROM orbit_subscriptions")
    pinned = f"export ORBIT_SUBSCRIPTION_ID={subscription['subscription_id']}\n"
    await run(f"{pinned}orbit sub close $ORBIT_SUBSCRIPTION_ID --yes", embedded, tmp_path)

    await run(pinned + "".join(PAGE.blocks("Reopen a closed subscription")) + "receiver status", embedded, tmp_path)
    await embedded.sql("DELETE FROM notes")
    (rebuild,) = PAGE.blocks("Rebuild a table")
    await run(rebuild.replace("--rebuild totals", "--rebuild notes"), embedded, tmp_path)

    assert await embedded.notes() == [("done", "rebuilt")]
