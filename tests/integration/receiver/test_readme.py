"""The way to a running receiver in docs/reference/receiver.md, followed to the letter."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from orbit.sandbox.mysql.server import admin_cursor
from tests.support.checkout import ROOT
from tests.support.database import admin
from tests.support.receiver.process import WAIT_S, cancelled_task, receiver_variables

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

SECTION = (ROOT / "docs/reference/receiver.md").read_text().split("## Run the receiver\n", 1)[1].split("\n## ", 1)[0]
SQL, PREPARE, CONSUME = re.findall(r"```(?:sql|sh)\n(.*?)```", SECTION, re.DOTALL)[:3]


@pytest.fixture
def database(mysql: MySQLServer) -> Iterator[MySQLServer]:
    """The server, with the page's database and accounts."""
    with admin_cursor(mysql.admin) as cursor:
        for statement in SQL.split(";\n"):
            if statement:
                cursor.execute(statement)
        yield mysql
        cursor.execute("DROP DATABASE results")
        cursor.execute("DROP USER results_init, results")


async def shell(script: str) -> asyncio.subprocess.Process:
    """Run a script of the page. Its last command replaces the shell, so that it gets our signals."""
    *first, last = script.splitlines()
    return await asyncio.create_subprocess_exec(
        *("bash", "-c", "\n".join((*first, f"exec {last}"))),
        env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )


@pytest.mark.long
async def test_a_stranger_gets_a_running_receiver(
    tmp_path: Path, database: MySQLServer, node: Node, credentials: dict[str, Any], api: Api
) -> None:
    ((host, port),) = database.admin.hosts
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=database.admin)
    theirs = {
        "https://orbit.example.com": node.base_url,
        "/etc/receiver/orbit.credentials.json": variables["ORBIT_CREDENTIALS_FILE"],
        "db.example.com": f"{host}:{port}",
        "?ssl_ca=/etc/receiver/ca.pem": "",
    }

    def replaced(script: str) -> str:
        for example, value in theirs.items():
            script = script.replace(example, value)
        assert "example" not in script
        return script

    async with asyncio.timeout(WAIT_S):
        prepared = await shell(replaced(PREPARE))
        _, err = await prepared.communicate()
    assert prepared.returncode == 0, err

    task_id = await cancelled_task(api)
    consuming = await shell(replaced(PREPARE.rpartition("receiver init")[0] + CONSUME))
    assert consuming.stderr is not None
    try:
        async with asyncio.timeout(WAIT_S):
            while b"event applied" not in await consuming.stderr.readline():
                assert not consuming.stderr.at_eof()
            consuming.send_signal(signal.SIGTERM)
            await consuming.communicate()
    finally:
        if consuming.returncode is None:
            consuming.kill()
            await consuming.wait()
    assert consuming.returncode == 0
    stored = await admin.sql(database.admin, "SELECT task_id, state FROM results.receiver_task_views")
    assert stored == [(task_id, "CANCELLED")]
