"""The ways to a running receiver in the README and in docs/receiver.md, followed to the letter."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from orbit.sandbox.mysql.server import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES, admin_cursor
from tests.support.checkout import ROOT
from tests.support.receiver.process import WAIT_S, cancelled_task, receiver_variables

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Api, Node

SECTION = (ROOT / "docs/receiver.md").read_text().split("## Run the receiver\n", 1)[1].split("\n## ", 1)[0]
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
        out, err = await prepared.communicate()
    assert prepared.returncode == 0, err
    subscription = re.search(r"^subscription_id=(\w{32})$", out.decode(), re.MULTILINE)
    assert subscription is not None
    theirs["0123456789abcdef0123456789abcdef"] = subscription[1]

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
    with admin_cursor(database.admin) as cursor:
        cursor.execute("SELECT task_id, state FROM results.receiver_task_views")
        assert list(cursor.fetchall()) == [(task_id, "CANCELLED")]


async def test_the_readme_puts_a_result_into_ones_own_table(tmp_path, node, credentials, mysql, request):
    shop = mysql.create_database("shop")
    request.addfinalizer(lambda: mysql.drop_database(shop))
    dsn = mysql.create_account(shop, (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES))
    last = dict(re.findall(r"```(\w+)\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL))
    (tmp_path / "shop.py").write_text(last["python"])
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    with admin_cursor(dsn) as cursor:
        cursor.execute(last["sql"])
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn)
    process = await asyncio.create_subprocess_exec(
        *("bash", "-ec", last["sh"]),
        cwd=tmp_path,
        env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **variables},
        stderr=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(2 * WAIT_S):
            while b"event applied" not in (line := await process.stderr.readline()):
                print(line)
                assert line
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()
    with admin_cursor(dsn) as cursor:
        cursor.execute("SELECT state FROM orders")
        assert list(cursor.fetchall()) == [("SUCCEEDED",)]
