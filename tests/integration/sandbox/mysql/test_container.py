"""Way 2, with a real Docker engine where one can be started; otherwise the test says so."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING

import pytest

from tests.support.checkout import ROOT
from tests.support.database.docker_engine import Engine, engine_or_skip
from tests.support.database.docker_images import add_mysql
from tests.support.processes.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.long

# In a process of its own: testcontainers reads its settings when it is imported.
FAULTS = """
import json, os, socket, sys
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql.server import admin_cursor

def ask(statement):
    with admin_cursor(server.admin) as cursor:
        cursor.execute(statement)
        return cursor.fetchone()

def refused():
    with socket.socket() as probe:
        if probe.connect_ex(server.admin.hosts[0]) != 0:
            return True
        # The engine's proxy may accept for a container that is gone, and then closes.
        probe.settimeout(10)
        try:
            return probe.recv(1) == b""
        except ConnectionError:
            return True

with mysql_server(os.environ, own=True, on_progress=lambda text: print(text, file=sys.stderr)) as server:
    seen = {"way": server.way, "version": server.version, "address": server.admin.hosts[0]}
    seen["visible"] = os.path.exists(f"/proc/{server.pid}")
    seen["settings"] = ask("SELECT @@gtid_mode, @@secure_file_priv")
    uuid = ask("SELECT @@server_uuid")
    with admin_cursor(server.admin) as cursor:
        cursor.execute("CREATE DATABASE kept")
        cursor.execute("CREATE TABLE kept.t (n INT PRIMARY KEY)")
        cursor.execute("INSERT INTO kept.t VALUES (7)")
    server.control.kill()
    seen["pid_after_kill"] = server.pid
    seen["refused_after_kill"] = refused()
    server.control.start()
    seen["row"] = ask("SELECT n FROM kept.t")[0]
    server.control.pause()
    with socket.create_connection(server.admin.hosts[0]) as dark:
        dark.settimeout(0.5)
        try:
            dark.recv(1)
        except TimeoutError:
            seen["dark"] = True
        server.control.resume()
        dark.settimeout(30)
        seen["greeting"] = dark.recv(4)[3]
    server.control.stop()
    seen["refused_after_stop"] = refused()
    server.control.start()
    seen["same_server"] = ask("SELECT @@server_uuid") == uuid
seen["refused_after_close"] = refused()
print(json.dumps(seen))
"""


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    with engine_or_skip() as engine:
        add_mysql(engine)
        yield engine


@pytest.mark.timeout(600)
def test_a_container_is_a_server_like_any_other_and_is_removed(engine: Engine) -> None:
    seen = json.loads(engine.run(sys.executable, "-c", FAULTS, folder=ROOT))

    host, port = seen.pop("address")
    assert host == "127.0.0.1"
    version = seen.pop("version")
    assert seen == {
        "way": f"a Docker container: MySQL {version} at {host}:{port}",
        "visible": True,
        "settings": ["ON", "NULL"],
        "pid_after_kill": None,
        "refused_after_kill": True,
        "row": 7,
        "dark": True,
        "greeting": 0,
        "refused_after_stop": True,
        "same_server": True,
        "refused_after_close": True,
    }
    assert engine.leftovers() == []


@pytest.mark.timeout(600)
def test_the_check_of_session_variables_passes_with_the_x_plugin(engine: Engine) -> None:
    options = ("--detach", "--env=MYSQL_ROOT_PASSWORD=secret", "--publish=127.0.0.1:3306:3306")
    container = engine.run("docker", "run", *options, "mysql:8.4").strip()
    try:
        ask = f"docker exec {container} mysql -h127.0.0.1 -psecret -e 'SELECT @@SESSION.mysqlx_wait_timeout' || true"
        wait_until(lambda: bool(engine.run("sh", "-c", ask)), "the X plugin", deadline_s=300)
        check = ("tests/integration/mysql/connection/test_session_variables.py", "-k", "every_session_variable")
        dsn = "mysql://root:secret@127.0.0.1:3306"
        printed = engine.run(sys.executable, "-m", "pytest", *check, folder=ROOT, ORBIT_SANDBOX_MYSQL_DSN=dsn)
    finally:
        engine.run("docker", "rm", "--force", "--volumes", container)
    assert "1 passed" in printed
