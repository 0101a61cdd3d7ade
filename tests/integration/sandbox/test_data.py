"""`orbit dev --data`: the next start has the same databases, credentials and ports."""

import re
import shlex
import signal
import socket
import subprocess

import pytest

from orbit.mysql.dsn import DSN
from orbit.sandbox import SandboxError, mysql_server, open_sandbox
from orbit.sandbox.data import open_data
from orbit.sandbox.sql import run_sql
from tests.support.processes.orbit_dev import ORBIT, Dev
from tests.support.processes.sandbox_runs import rest
from tests.support.processes.waiting import wait_until

FOLDER = f"it's {'long' * 30}/data"  # relative, and longer than the path of a Unix socket may be
APP = "schema = 'CREATE TABLE notes (n INT); INSERT INTO notes VALUES (%s)'\ndef on_result(transaction, event): ..."


def start(runs):
    """Return a run, what a shell has after loading its variables, and its pages."""
    dev = Dev(runs, "--app", "app.py", "--data", FOLDER)
    wait_until(lambda: "Your results in a browser" in runs.stderr(), "the hints")
    script = f". {shlex.quote(FOLDER)}/env; env"
    loaded = subprocess.check_output(["/bin/sh", "-c", script], cwd=runs.folder / "here", env={}, text=True)
    variables = dict(one.split("=", 1) for one in loaded.splitlines())
    return dev, variables, re.findall(r"in a browser: (\S+)", runs.stderr())


@pytest.mark.long
def test_rows_tasks_and_variables_survive_a_kill(runs):
    runs.take_docker_away()
    folder, app = runs.folder / "here" / FOLDER, runs.folder / "here/app.py"
    app.write_text(APP % "oops")
    assert rest(runs.launch(*ORBIT, "dev", "--app", "app.py", "--data", FOLDER)) == (1, "")
    assert "your `schema` failed" in runs.stderr()
    app.write_text(APP % 1)
    first, variables, pages = start(runs)
    credentials = (folder / "credentials.json").read_text()
    dsn = DSN.parse(variables["ORBIT_RECEIVER_DSN"])
    list(run_sql(dsn, "INSERT INTO notes VALUES (2)"))
    task_id = first.submit("text.normalize", '{"text": "a"}')
    first.ends(task_id, "SUCCEEDED")
    first.process.kill()
    wait_until(lambda: not runs.processes(), "the end of all processes")
    app.write_text(APP % 3)

    second, *again = start(runs)

    assert again == [variables, pages]
    assert variables["ORBIT_URL"] == second.environ["ORBIT_URL"]
    assert (folder / "credentials.json").read_text() == credentials
    assert list(run_sql(dsn, "SELECT n FROM notes ORDER BY n")) == [["n"], ["1"], ["2"]]
    assert first.ends(task_id, "SUCCEEDED")["result"] == {"text": "A"}
    assert "`schema` has changed" in runs.stderr()
    assert "removes all data" not in runs.stderr()
    second.process.send_signal(signal.SIGINT)
    assert rest(second.process)[0] == 0
    assert runs.processes() == set()
    assert (folder / "mysql/mysql.ibd").exists()
    assert [one.stat().st_mode & 0o777 for one in (folder, folder / "env")] == [0o700, 0o600]
    assert (folder / ".gitignore").read_text() == "*\n"


@pytest.mark.long
def test_databases_stay_on_the_server_of_the_variable(runs):
    with mysql_server(runs.environ) as server:
        environ = runs.environ | {"ORBIT_SANDBOX_MYSQL_DSN": server.admin.render()}
        with open_data(runs.folder / "data") as data, open_sandbox(environ, data=data) as first:
            list(run_sql(first.receiver_dsn, "CREATE TABLE notes SELECT 1 AS n"))
        with open_data(runs.folder / "data") as data, open_sandbox(environ, data=data) as second:
            assert second.exports() == first.exports()
            assert list(run_sql(second.receiver_dsn, "SELECT n FROM notes")) == [["n"], ["1"]]
        with open_data(runs.folder / "data") as data, pytest.raises(SandboxError, match="MYSQL_DSN is not set"):
            mysql_server(runs.environ, data=data)


@pytest.mark.medium
def test_half_a_copy_is_replaced_but_files_of_another_series_are_refused(runs):
    runs.take_docker_away()
    with open_data(runs.folder / "data") as data:
        (data.path / "mysql").mkdir()
        (data.path / "mysql/ibdata1").write_text("half")
        mysql_server(runs.environ, data=data).close()
        data.keep(mysql_series="8.0")
        with pytest.raises(SandboxError, match=r"install MySQL 8\.0"):
            mysql_server(runs.environ, data=data)


def refusal(runs):
    assert rest(runs.launch(*ORBIT, "dev", "--data", str(runs.folder / "data"))) == (1, "")
    (only,) = runs.stderr().splitlines()
    return only


def test_a_folder_with_other_files_is_left_as_it_is(runs):
    folder = runs.folder / "data"
    folder.mkdir()
    (folder / "env").write_text("mine")
    mode = folder.stat().st_mode
    assert "is not empty" in refusal(runs)
    assert [(one.name, one.read_text()) for one in folder.iterdir()] == [("env", "mine")]
    assert folder.stat().st_mode == mode


def test_a_folder_in_use_is_refused(runs):
    with open_data(runs.folder / "data"):
        assert "another `orbit dev`" in refusal(runs)


def test_a_kept_port_that_is_taken_is_named(runs):
    with socket.create_server(("127.0.0.1", 0)) as stranger:
        port = stranger.getsockname()[1]
        with open_data(runs.folder / "data") as data:
            data.keep(orbit_port=str(port))
        assert f"port {port}" in refusal(runs)
