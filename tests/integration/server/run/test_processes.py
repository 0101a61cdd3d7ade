"""The platform as an operator meets it: `orbit-admin`, `orbit serve`, signals, exit codes, and nodes side by side."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import stat
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records.layout import EMBEDDED
from orbit.server.records.migrate import migrate
from orbit.server.run import admin, cli
from tests.support.checkout import ROOT
from tests.support.database.admin import sql
from tests.support.platform.layout import THIS_LAYOUT
from tests.support.platform.nodes import Api, NodeProcess, fresh_credentials, refusing_database
from tests.support.platform.reviews import Floor, resolve
from tests.support.processes.waiting import DEADLINE_S, eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from click import Command

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Node

TIMEOUT_S = 60
NAMES = ("--application", "shop", "--namespace", "default", "--environment", "development", "--queue", "orders")


def run(program: str, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run one of the commands to its end, in an environment that says nothing but `environment`."""
    return subprocess.run(
        [sys.executable, ROOT / "cmd" / program, *arguments],
        env={"PYTHONPATH": str(ROOT), "PATH": os.environ["PATH"], **THIS_LAYOUT, **environment},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def invoke(command: Command, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Like `run`, but in this process, which is much faster. Not for a node that gets as far as its log."""
    unset = dict.fromkeys(("ORBIT_MYSQL_DSN", "ORBIT_MYSQL_DSN_FILE"))
    result = CliRunner().invoke(command, arguments, env=unset | environment, catch_exceptions=False)
    return subprocess.CompletedProcess(arguments, result.exit_code, result.stdout, result.stderr)


@pytest.fixture
def fresh_dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """An empty database for the platform."""
    made = mysql.create_database("admin")
    yield mysql.create_account(made, PLATFORM_PRIVILEGES)
    mysql.drop_database(made)


@pytest.mark.long
def test_an_empty_database_becomes_a_platform_in_two_commands(fresh_dsn: DSN, tmp_path: Path) -> None:
    dsn_file = tmp_path / "dsn"
    dsn_file.write_text(fresh_dsn.render() + "\n")
    dsn_file.chmod(0o600)
    output = tmp_path / "credentials.json"

    migrated = run("orbit-admin", "migrate", ORBIT_MYSQL_DSN_FILE=str(dsn_file))
    made = run(
        "orbit-admin", "bootstrap", *NAMES, "--event-access", f"--output={output}", ORBIT_MYSQL_DSN_FILE=str(dsn_file)
    )

    assert (migrated.returncode, migrated.stdout, migrated.stderr) == (0, "orbit_schema_migrated=true\n", "")
    assert (made.returncode, made.stdout, made.stderr) == (0, f"orbit_credentials={output}\n", "")
    assert stat.S_IMODE(output.stat().st_mode) == 0o600
    content = json.loads(output.read_text())
    assert content == {
        "application": "shop",
        "namespace": "default",
        "environment": "development",
        "queue": "orders",
        "queue_id": content["queue_id"],
        "credential_id": content["credential_id"],
        "token": content["token"],
        "permissions": [
            "tasks:submit",
            "tasks:read",
            "tasks:cancel",
            "events:read",
            "events:consume",
            "events:manage",
        ],
    }


def test_a_second_bootstrap_adds_a_credential_and_overwrites_nothing(platform_dsn: DSN, tmp_path: Path) -> None:
    environment = {"ORBIT_MYSQL_DSN": platform_dsn.render()}
    first, second = tmp_path / "a.json", tmp_path / "b.json"
    invoke(admin.main, "bootstrap", *NAMES, "--output", str(first), **environment)
    before = first.read_text()

    again = invoke(admin.main, "bootstrap", *NAMES, "--output", str(first), **environment)
    other = invoke(admin.main, "bootstrap", *NAMES, "--output", str(second), **environment)

    assert again.returncode == 2
    assert "not overwritten" in again.stderr
    assert first.read_text() == before
    assert other.returncode == 0
    old, new = json.loads(before), json.loads(second.read_text())
    assert new["queue_id"] == old["queue_id"]
    assert new["token"] != old["token"]


@pytest.mark.parametrize(
    ("arguments", "code", "says"),
    [
        (("--application", "a b", *NAMES[2:]), 2, "--application: must be"),
        (NAMES[2:], 2, "--application"),
        ((*NAMES, "--output", "/nowhere/a.json"), 1, "/nowhere/a.json cannot be written"),
    ],
    ids=["a wrong name", "no name", "no folder"],
)
def test_a_bootstrap_that_fails_leaves_no_file(
    platform_dsn: DSN, tmp_path: Path, arguments: tuple[str, ...], code: int, says: str
) -> None:
    output = tmp_path / "a.json"

    failed = invoke(admin.main, "bootstrap", "--output", str(output), *arguments, ORBIT_MYSQL_DSN=platform_dsn.render())

    assert failed.returncode == code
    assert says in failed.stderr
    assert not output.exists()


@pytest.mark.long
def test_a_database_without_tables_is_refused_by_name_of_the_remedy(fresh_dsn: DSN, tmp_path: Path) -> None:
    output = tmp_path / "a.json"
    environment = {"ORBIT_MYSQL_DSN": fresh_dsn.render()}

    made = invoke(admin.main, "bootstrap", *NAMES, "--output", str(output), **environment)
    served = run("orbit", "serve", "--listen", "127.0.0.1:0", **environment)

    for failed in (made, served):
        assert failed.returncode == 1
        assert ("`receiver migrate`" if EMBEDDED else "run orbit-admin migrate") in failed.stderr
        assert failed.stdout == ""
    assert not output.exists()


@pytest.mark.long
@pytest.mark.skipif(EMBEDDED, reason="`receiver doctor` has the statements for that layout")
async def test_a_node_only_starts_when_its_tables_tell_keys_apart(fresh_dsn: DSN) -> None:
    environment = {"ORBIT_MYSQL_DSN": fresh_dsn.render()}
    await asyncio.to_thread(migrate, fresh_dsn)
    credentials = await fresh_credentials(fresh_dsn)
    for (table,) in await sql(fresh_dsn, "SHOW TABLES"):
        await sql(fresh_dsn, f"ALTER TABLE `{table}` CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci")

    refused = await asyncio.to_thread(run, "orbit", "serve", "--listen", "127.0.0.1:0", **environment)
    assert (refused.returncode, refused.stdout) == (1, "")
    advice = refused.stderr.splitlines()[-1].partition("run: ")[2]
    for statement in advice.split(";")[:-1]:
        await sql(fresh_dsn, statement)

    async with NodeProcess(fresh_dsn) as node, Api(node.base_url, credentials) as api:
        assert [(await api.submit(key)).status_code for key in ("a", "A", "a")] == [201, 201, 200]


@pytest.mark.parametrize(
    ("arguments", "environment", "says"),
    [
        ((), {}, "ORBIT_MYSQL_DSN"),
        ((), {"ORBIT_MYSQL_DSN": "mysql://user:my-secret@host"}, "ORBIT_MYSQL_DSN: has no database"),
        (("--listen", "8080"), {"ORBIT_MYSQL_DSN": "mysql://user@host/db"}, "--listen"),
        (("--lanes", "0"), {"ORBIT_MYSQL_DSN": "mysql://user@host/db"}, "--lanes"),
    ],
    ids=["no DSN", "no database", "no port", "no lanes"],
)
def test_a_node_that_is_not_told_all_it_needs_exits_with_2(
    arguments: tuple[str, ...], environment: dict[str, str], says: str
) -> None:
    failed = invoke(cli.serve, *arguments, **environment)

    assert failed.returncode == 2
    assert says in failed.stderr
    assert "my-secret" not in failed.stderr


@pytest.mark.long
def test_a_database_that_is_not_there_is_said_without_its_password() -> None:
    with refusing_database("my-secret") as dsn:
        served = run("orbit", "serve", "--listen", "127.0.0.1:0", ORBIT_MYSQL_DSN=dsn.render())
        migrated = invoke(admin.main, "migrate", ORBIT_MYSQL_DSN=dsn.render())

    for failed in (served, migrated):
        assert failed.returncode == 1
        assert "connection refused" in failed.stderr
        assert "my-secret" not in failed.stderr + failed.stdout


@pytest.mark.parametrize("which", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
async def test_a_node_that_is_told_to_stop_answers_what_it_has_and_exits_with_0(
    platform_dsn: DSN, which: signal.Signals
) -> None:
    credentials = await fresh_credentials(platform_dsn)
    async with NodeProcess(platform_dsn) as process, Api(process.base_url, credentials) as api:
        task_id = (await api.submit()).json()["task"]["task_id"]
        reader, writer = await asyncio.open_connection(api.http.base_url.host, api.http.base_url.port)
        async with asyncio.timeout(DEADLINE_S):
            writer.write(
                f"POST /v1/tasks/{task_id}/cancel HTTP/1.1\r\nHost: node\r\n"
                f"Authorization: Bearer {credentials['token']}\r\n"
                "Content-Type: application/json\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n".encode()
            )
            assert b" 100 " in await reader.readuntil(b"\r\n\r\n"), "the node has begun the request"
            ending = asyncio.create_task(process.end(which))
            await eventually(lambda: refuses_connections(process.base_url))
            writer.write(b"{}")
            _, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        await writer.wait_closed()

        assert json.loads(body)["state"] == "CANCELLED"
        assert await ending == 0


async def test_the_log_of_a_node_holds_no_token_no_content_and_no_password(platform_dsn: DSN) -> None:
    credentials = await fresh_credentials(platform_dsn)
    async with NodeProcess(platform_dsn) as process:
        async with Api(process.base_url, credentials) as api:
            async with Floor.open(process.base_url, api) as floor:
                task_id = (await floor.under_review()).task.task_id
            for key in ("one", "one", "two"):
                await resolve(api, task_id, "SUCCEEDED", key, evidence="my-secret-proof", result="my-secret-result")
            await api.submit(payload={"canary": "my-secret-payload"})
            await api.submit(handler="my-secret-payload !")
            await api.http.get("/v1/queues", headers={"Authorization": "Bearer my-secret-payload"})
        await process.end(signal.SIGTERM)

    log = "".join(process.log)
    records = [json.loads(line) for line in process.log]
    operations = [record.get("operation") for record in records]
    assert (operations.count("submitTask"), operations.count("resolveTask")) == (3, 3)
    for secret in (credentials["token"], "my-secret", platform_dsn.password):
        assert secret not in log


@pytest.mark.long
async def test_a_node_whose_port_is_taken_exits_with_1(platform_dsn: DSN, node: Node) -> None:
    address = node.base_url.removeprefix("http://")

    failed = await asyncio.to_thread(run, "orbit", "serve", "--listen", address, ORBIT_MYSQL_DSN=platform_dsn.render())

    assert failed.returncode == 1
    assert failed.stdout == ""
    *_, line, plain = failed.stderr.splitlines()
    record = json.loads(line)
    assert record["message"] == "ended by an error"
    assert record["reason"].startswith(f"cannot listen on {address}: Address already in use")
    assert "--listen" in record["reason"]
    assert plain == f"error: {record['reason']}"


@pytest.mark.long
async def test_two_nodes_are_one_platform_and_one_may_die(platform_dsn: DSN) -> None:
    credentials = await fresh_credentials(platform_dsn)
    async with NodeProcess(platform_dsn) as first, NodeProcess(platform_dsn) as second:
        async with Api(first.base_url, credentials) as one, Api(second.base_url, credentials) as other:
            answers = await asyncio.gather(*((one, other)[number % 2].submit("order-1") for number in range(30)))
            assert sorted(answer.status_code for answer in answers) == [200] * 29 + [201]
            task_id = answers[0].json()["task"]["task_id"]

            assert await first.end(signal.SIGKILL) == -signal.SIGKILL

            assert (await other.cancel(task_id)).json()["state"] == "CANCELLED"
        await first.start()
        async with Api(first.base_url, credentials) as one:
            assert (await one.submit("order-1")).json()["task"]["state"] == "CANCELLED"


async def refuses_connections(base_url: str) -> bool:
    """Whether nobody listens at the URL any more."""
    host, port = base_url.removeprefix("http://").split(":")
    try:
        _, writer = await asyncio.open_connection(host, int(port))
        writer.close()
        await writer.wait_closed()
    except ConnectionError:
        return True
    return False


@pytest.mark.long
def test_a_server_that_may_lose_commits_is_refused_before_any_table(own_mysql: MySQLServer) -> None:
    made = own_mysql.create_database("unfit")
    dsn = own_mysql.create_account(made, PLATFORM_PRIVILEGES)
    with admin_cursor(own_mysql.admin) as cursor:
        cursor.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 2")

    migrated = invoke(admin.main, "migrate", ORBIT_MYSQL_DSN=dsn.render())
    served = run("orbit", "serve", "--listen", "127.0.0.1:0", ORBIT_MYSQL_DSN=dsn.render())

    for failed in (migrated, served):
        assert failed.returncode == 1
        assert "innodb_flush_log_at_trx_commit is 2, needed: 1" in failed.stderr
    with admin_cursor(made.admin) as cursor:
        assert cursor.execute("SHOW TABLES") == 0
