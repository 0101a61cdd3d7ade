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
from tests.support.database import admin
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
    stored = await admin.sql(database.admin, "SELECT task_id, state FROM results.receiver_task_views")
    assert stored == [(task_id, "CANCELLED")]


@pytest.fixture
def dsn(mysql):
    shop = mysql.create_database("shop")
    yield mysql.create_account(shop, (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES, "DELETE"))
    mysql.drop_database(shop)


@pytest.mark.long
async def test_the_readme_puts_a_result_into_ones_own_table_and_brings_it_back(tmp_path, node, credentials, dsn):
    blocks = re.findall(r"```\w+\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    _, handler, _, create, consume, restore, repair = blocks

    async def states_after(statements=""):
        async with admin.session(dsn) as session:
            for statement in statements.splitlines():
                await session.sql(statement)
            return [state for (state,) in await session.sql("SELECT state FROM orders")]

    (tmp_path / "shop.py").write_text(handler)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    assert await states_after(create) == ["NEW"]
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn)
    # One shell, as for the reader. It waits for a line before the Ctrl-C, and for another before the repair.
    script = f"{consume.strip()} &\nread; kill $!; wait $!; echo paused >&2; read\n{repair}echo repaired >&2"
    process = await asyncio.create_subprocess_exec(
        *("bash", "-ec", script),
        cwd=tmp_path,
        env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **variables},
        stdin=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        start_new_session=True,
    )

    async def said(text):
        async with asyncio.timeout(2 * WAIT_S):
            while text not in (line := await process.stderr.readline()):
                print(line)
                assert line

    try:
        await said(b"event applied")
        assert await states_after() == ["SUCCEEDED"]
        process.stdin.write(b"\n")
        await said(b"paused\n")
        assert await states_after(restore) == ["NEW"]
        process.stdin.write(b"\n")
        await said(b"repaired\n")
        assert await states_after() == ["SUCCEEDED"]
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate(b"")
