"""`orbit-admin` manages names and credentials, and shows no token but in a new file."""

from __future__ import annotations

import asyncio
import json
import os
import stat
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner

from orbit.protocol.json.values import new_id
from orbit.sandbox.mysql.server import MySQLServer, admin_cursor
from orbit.server.run.admin import main
from tests.support.checkout import ROOT
from tests.support.database.admin import sql
from tests.support.platform.nodes import Api, Node

if TYPE_CHECKING:
    from pathlib import Path

    from click.testing import Result

    from orbit.mysql.dsn import DSN


class Admin:
    """Runs `orbit-admin` in this process, on names that no other test uses."""

    def __init__(self, dsn: DSN) -> None:
        self._environment = {"ORBIT_MYSQL_DSN": dsn.render()}
        self.name = new_id()
        self.names = ("--application", self.name, "--namespace", self.name, "--environment", "test", "--queue", "work")

    def run(self, *arguments: str, code: int = 0) -> Result:
        """Run a command that ends with this code."""
        result = CliRunner().invoke(main, arguments, env=self._environment)
        assert result.exit_code == code, result.output
        return result

    def objects(self, *arguments: str) -> list[dict[str, Any]]:
        """Return the objects that a command with --json prints, only those of this test."""
        printed = [json.loads(one) for one in self.run(*arguments, "--json").stdout.splitlines()]
        return [one for one in printed if self.name in one.values()]


@pytest.fixture
def admin(platform_dsn: DSN) -> Admin:
    return Admin(platform_dsn)


def test_names_are_created_once_and_listed(admin: Admin) -> None:
    first, again = [admin.run("namespace", "create", admin.name).stdout for _ in range(2)]
    assert first.endswith(" created=true\n")
    assert again == first.replace("true", "false")
    assert admin.run("application", "create", admin.name).stdout.startswith("application_id=")
    queue = admin.run("queue", "create", "work", "--namespace", admin.name, "--environment", "test").stdout

    [listed] = admin.objects("queue", "list")
    assert queue == f"queue_id={listed['queue_id']} created=true\n"
    assert (listed["environment"], listed["name"], listed["paused"]) == ("test", "work", False)
    assert [len(admin.objects(kind, "list")) for kind in ("namespace", "application")] == [1, 1]


def test_a_misspelled_name_creates_no_credential_and_no_queue(admin: Admin, tmp_path: Path) -> None:
    file = tmp_path / "a.json"
    assert (
        "there is no application"
        in admin.run("credentials", "create", *admin.names, "--output", str(file), code=1).stderr
    )
    admin.run("bootstrap", *admin.names, "--output", str(file))
    other = tmp_path / "b.json"
    wrong = (*admin.names[:-1], "wrok", "--output", str(other))

    assert "there is no queue" in admin.run("credentials", "create", *wrong, code=1).stderr
    assert not other.exists()
    assert len(admin.objects("queue", "list")) == len(admin.objects("credentials", "list")) == 1


async def test_a_credential_is_rotated_without_a_gap_and_the_old_one_revoked(
    admin: Admin, node: Node, tmp_path: Path, platform_dsn: DSN
) -> None:
    async def run(*arguments: str) -> Result:
        return await asyncio.to_thread(admin.run, *arguments)

    async def status(credentials: dict[str, Any]) -> int:
        async with Api(node.base_url, credentials) as api:
            return (await api.http.get("/v1/queues")).status_code

    files = [tmp_path / f"{number}.json" for number in range(3)]
    await run("bootstrap", *admin.names, "--permission", "tasks:read", "--output", str(files[0]))
    old = json.loads(files[0].read_text())

    said = await run("credentials", "rotate", old["credential_id"], "--output", str(files[1]))
    new = json.loads(files[1].read_text())
    assert stat.S_IMODE(files[1].stat().st_mode) == 0o600
    assert new == old | {"token": new["token"], "credential_id": new["credential_id"]}
    assert new["token"] not in said.output
    assert [await status(old), await status(new)] == [200, 200]

    await run("credentials", "revoke", old["credential_id"])
    await run("credentials", "revoke", old["credential_id"])
    assert [await status(old), await status(new)] == [401, 200]

    printed = await run("credentials", "rotate", new["credential_id"], "--keep-old-for", "1h", "--output", "-")
    newest = json.loads(printed.stdout)
    assert [await status(new), await status(newest)] == [200, 200]
    await run("credentials", "rotate", newest["credential_id"], "--keep-old-for", "0s", "--output", str(files[2]))
    assert await status(newest) == 401

    valid, everything = (
        await asyncio.to_thread(admin.objects, "credentials", "list"),
        await asyncio.to_thread(admin.objects, "credentials", "list", "--all"),
    )
    assert [one["permissions"] for one in everything] == [["tasks:read"]] * 4
    ends = [one.keys() & {"valid_until", "revoked_at"} for one in everything]
    assert ends == [{"revoked_at"}, {"valid_until"}, {"revoked_at"}, set()]
    assert [one["credential_id"] for one in valid] == [everything[1]["credential_id"], everything[3]["credential_id"]]
    assert not any("token" in one for one in everything)
    noted = "SELECT actor, action FROM audit WHERE queue_id = %s ORDER BY audit_no"
    done = ("create", "create", "revoke", "revoke", "create", "revoke", "create")
    assert await sql(platform_dsn, noted, old["queue_id"]) == [
        ("orbit-admin", "queue.create"),
        *(("orbit-admin", f"credential.{one}") for one in done),
    ]


@pytest.mark.long
def test_without_space_for_the_new_token_the_old_one_stays(admin: Admin, platform_dsn: DSN, tmp_path: Path) -> None:
    admin.run("bootstrap", *admin.names, "--output", str(tmp_path / "a.json"))
    [before] = admin.objects("credentials", "list")
    new = tmp_path / "b.json"
    rotate = f"credentials rotate {before['credential_id']} --keep-old-for 0s --output {new}"

    # With this limit, a file can be created, but nothing can be written to it.
    failed = subprocess.run(
        ["bash", "-c", f"ulimit -f 0; exec {sys.executable} {ROOT / 'cmd' / 'orbit-admin'} {rotate}"],
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "ORBIT_MYSQL_DSN": platform_dsn.render()},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert (failed.returncode, failed.stderr) == (1, f"error: {new} cannot be written: File too large\n")
    assert not new.exists()
    assert admin.objects("credentials", "list", "--all") == [before]


@pytest.mark.parametrize(
    ("arguments", "code", "says"),
    [
        (("credentials", "revoke", "f" * 32), 1, "there is no credential ffff"),
        (("credentials", "rotate", "f" * 32, "--output", "-"), 1, "there is no credential ffff"),
        (("credentials", "revoke", "é"), 2, "32 hexadecimal"),
        (("credentials", "rotate", "f" * 32, "--output", "-", "--keep-old-for", "soon"), 2, "such as 500ms"),
        (("queue", "create", "a b", "--namespace", "n", "--environment", "e"), 2, "must be"),
    ],
)
def test_what_cannot_be_done_is_said(admin: Admin, arguments: tuple[str, ...], code: int, says: str) -> None:
    failed = admin.run(*arguments, code=code)
    assert says in failed.stderr
    assert failed.stdout == ""


def test_the_retention_of_a_queue_is_set_shown_and_tried(admin: Admin, tmp_path: Path) -> None:
    admin.run("bootstrap", *admin.names, "--output", str(tmp_path / "a.json"))
    [queue] = admin.objects("queue", "list")
    assert queue.get("retention_days") is None
    queue_id = queue["queue_id"]

    said = admin.run("queue", "retention", queue_id, "--days", "90").stdout

    assert said == f"queue_id={queue_id} retention_days=90\n"
    assert admin.objects("queue", "list")[0]["retention_days"] == 90
    assert f"queue_id={queue_id} removable=0\n" in admin.run("prune", "--dry-run").stdout
    assert admin.run("prune").stdout.startswith("removed=")
    admin.run("queue", "retention", queue_id, "--forever")
    assert queue_id not in admin.run("prune", "--dry-run").stdout
    for wrong in ([], ["--days", "0"], ["--days", "1", "--forever"]):
        admin.run("queue", "retention", queue_id, *wrong, code=2)
    assert "there is no queue" in admin.run("queue", "retention", "0" * 32, "--forever", code=1).stderr


@pytest.mark.long
def test_on_a_server_that_can_lose_commits_one_can_only_read_and_revoke(own_mysql: MySQLServer) -> None:
    dsn = own_mysql.create_database("platform").admin
    admin = Admin(dsn)
    admin.run("migrate")
    queue_id = json.loads(admin.run("bootstrap", *admin.names, "--output", "-").stdout)["queue_id"]
    with admin_cursor(dsn) as cursor:
        cursor.execute("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
    [credential] = admin.objects("credentials", "list")
    for command in (
        ("bootstrap", *admin.names, "--output", "-"),
        ("credentials", "create", *admin.names, "--output", "-"),
        ("credentials", "rotate", credential["credential_id"], "--output", "-"),
        ("namespace", "create", "other"),
        ("queue", "retention", queue_id, "--forever"),
        ("prune",),
    ):
        assert "innodb_flush_log_at_trx_commit" in admin.run(*command, code=1).stderr
    admin.run("credentials", "revoke", credential["credential_id"].upper())
