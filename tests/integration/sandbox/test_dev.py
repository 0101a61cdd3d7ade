"""`orbit dev`: one command gives a platform, credentials and a worker, and everything is gone afterwards."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest

from tests.support.page_login import AUTH, PASSWORD
from tests.support.processes.orbit_dev import ORBIT, Dev
from tests.support.processes.sandbox_runs import line, rest
from tests.support.processes.waiting import SANDBOX_START_S, wait_until

if TYPE_CHECKING:
    from tests.support.processes.sandbox_runs import Runs

pytestmark = pytest.mark.long


@pytest.mark.medium
def test_one_command_shows_a_success_a_retry_a_cancellation_and_a_review(runs: Runs) -> None:
    dev = Dev(runs)
    normal = dev.submit("text.normalize", '{"text": "  hello  "}')
    flaky = dev.submit("demo.flaky", "{}", "--max-attempts", "2")
    crashed = dev.submit("demo.crash", "{}")
    long = dev.submit("demo.sleep", '{"seconds": 600}')

    assert dev.ends(normal, "SUCCEEDED")["result"] == {"text": "HELLO"}
    assert dev.ends(flaky, "SUCCEEDED")["attempt_count"] == 2
    dev.ends(long, "RUNNING")
    dev.orbit("task", "cancel", long)
    dev.ends(long, "CANCELLED")
    dev.ends(crashed, "NEEDS_REVIEW")
    assert [task["task_id"] for task in dev.orbit("task", "list")] == [crashed]
    dev.orbit("task", "resolve", crashed, "--outcome", "cancelled", "--evidence", "looked")
    assert dev.orbit("task", "list") == []
    assert dev.orbit("queue", "pause")[0]["paused"] is True
    ((url, password),) = re.findall(r"in a browser: (\S+) .* password (\S+)", runs.stderr())
    assert (httpx.get(url, trust_env=False).status_code, password) == (401, dev.environ["RECEIVER_PAGE_TOKEN"])
    page = httpx.get(f"{url}find?id={flaky}", auth=("me", password), trust_env=False).text
    assert re.findall(r"attempt (\d)", page) == ["1", "2"]

    dev.process.send_signal(signal.SIGINT)

    assert rest(dev.process) == (0, "")
    assert "worker_drained=true started=5 confirmed=5 running=0" in runs.stderr()
    runs.nothing_is_left()


def test_a_password_that_the_user_has_chosen_stays(runs: Runs) -> None:
    runs.environ["ORBIT_PAGE_TOKEN"] = PASSWORD
    Dev(runs, "--no-worker")
    wait_until(lambda: "in a browser" in runs.stderr(), "the hints")

    (url,) = re.findall(r"in a browser: (\S+)", runs.stderr())
    assert (httpx.get(url, auth=AUTH, trust_env=False).status_code, PASSWORD in runs.stderr()) == (200, False)


def test_without_a_worker_tasks_wait(runs: Runs) -> None:
    dev = Dev(runs, "--no-worker")
    task_id = dev.submit("text.normalize", '{"text": "  hello  "}')

    assert dev.orbit("task", "show", task_id)[0]["state"] == "WAITING"
    dev.process.send_signal(signal.SIGTERM)

    assert rest(dev.process) == (0, "")
    assert "worker_drained" not in runs.stderr()
    # Nobody would take the sample worker's tasks.
    assert "start yours" in runs.stderr()
    assert "demo." not in runs.stderr()
    runs.nothing_is_left()


def test_the_end_of_the_worker_is_an_error_that_says_so(runs: Runs) -> None:
    dev = Dev(runs)
    (worker,) = (pid for pid in runs.processes() if b"sample_worker" in Path(f"/proc/{pid}/cmdline").read_bytes())

    os.kill(worker, signal.SIGKILL)

    assert rest(dev.process) == (1, "")
    assert "dev: the sample worker ended with -9" in runs.stderr()
    runs.nothing_is_left()


@pytest.mark.long
@pytest.mark.lowest
def test_an_app_without_a_worker_gets_the_sample_one_and_its_variables_are_printed(runs: Runs) -> None:
    (runs.folder / "here/app.py").write_text(
        "import os\n"
        "assert os.environ['ORBIT_RECEIVER_DSN']\n"
        "assert os.environ['ORBIT_LOG_TRACEBACKS'] == '1'\n"
        "schema = 'CREATE TABLE done (result TEXT)'\n"
        "def on_result(transaction, event):\n"
        "    transaction.execute('INSERT INTO done VALUES (:result)', {'result': event.result})\n"
    )
    runs.environ["ORBIT_SUBSCRIPTION_ID"] = "0" * 32  # of another Orbit
    dev = Dev(runs, "--app", "app.py")
    assert line(dev.process) == "RECEIVER_HANDLER=app:on_result"
    dev.submit("text.normalize", '{"text": "a"}')
    wait_until(lambda: "event applied" in runs.stderr(), "the result")

    dev.process.send_signal(signal.SIGINT)

    assert rest(dev.process) == (0, "")
    assert runs.processes() == set()


APP = """
from receiver import App
shop = App()
schema = "CREATE TABLE done (result TEXT)"

@shop.task("greet")
def greet():
    return %s

@greet.on_success
def on_result(transaction, event):
    transaction.execute("INSERT INTO done VALUES (:result)", {"result": event.result})
"""


def test_an_app_runs_its_edited_code_and_drains_at_the_end(runs: Runs) -> None:
    (runs.folder / "here/app.py").write_text(APP % "'first'")
    dev = Dev(runs, "--app", "app.py")
    assert line(dev.process) == "RECEIVER_HANDLER=app:shop"
    assert dev.ends(dev.submit("greet", "{}"), "SUCCEEDED")["result"] == "first"
    wait_until(lambda: "event applied" in runs.stderr(), "the result")

    (runs.folder / "here/app.py").write_text(APP % "'edited'")
    wait_until(lambda: "worker_drained=true" in runs.stderr(), "the end of the first process")
    assert dev.ends(dev.submit("greet", "{}"), "SUCCEEDED")["result"] == "edited"
    dev.process.send_signal(signal.SIGINT)

    assert rest(dev.process) == (0, "")
    assert runs.stderr().count("worker_drained=true") == 2
    assert runs.processes() == set()


@pytest.mark.long
def test_an_app_can_be_corrected_while_it_starts_and_ends_with_a_killed_orbit_dev(runs: Runs) -> None:
    (runs.folder / "here/app.py").write_text("from receiver import App\napp = App()")
    process = runs.launch(*ORBIT, "dev", "--app", "app.py")
    wait_until(lambda: "has no tasks" in runs.stderr(), "the reason", deadline_s=SANDBOX_START_S)
    (runs.folder / "here/app.py").write_text(APP.replace("shop", "app") % "1")
    assert line(process).startswith("ORBIT_URL=")

    process.kill()

    wait_until(lambda: not runs.processes(), "the end of all processes")


@pytest.mark.parametrize(
    ("source", "says"),
    [
        ("import no_such_library", "no_such_library"),
        ("schema = 'CREATE TABEL t'\nasync def on_result(transaction, event): ...", "TABEL"),
        ("on_result = 1", "RECEIVER_HANDLER"),
    ],
)
def test_a_mistake_in_the_app_is_named_and_the_command_does_not_run(runs: Runs, source: str, says: str) -> None:
    (runs.folder / "here/app.py").write_text(source)

    assert rest(runs.launch(*ORBIT, "dev", "--app", "app.py", "--", "echo", "ran")) == (1, "")
    assert says in runs.stderr()
    assert runs.processes() == set()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("source", "says"),
    [
        (b"x = 1\ny = (", "app.py:2: '\\(' was never closed$"),
        ("if 1:\n\xa0pass".encode(), "app.py:2: .*U\\+00A0$"),
        *(("x = 'é'".encode(encoding), "app.py.*as UTF-8$") for encoding in ("utf-16", "utf-16-le", "cp1252")),
    ],
)
def test_a_file_that_python_cannot_read_is_reported_before_anything_starts(
    runs: Runs, source: bytes, says: str
) -> None:
    (runs.folder / "here/app.py").write_bytes(source)

    assert rest(runs.launch(*ORBIT, "dev", "--app", "app.py", "--", "echo", "ran")) == (1, "")
    (only,) = runs.stderr().splitlines()
    assert re.search(says, only)


@pytest.mark.parametrize("arguments", [("app.py",), ("--app", "none.py"), ("--app", "../app.py")])
def test_a_file_that_is_given_wrongly_starts_nothing(runs: Runs, arguments: tuple[str, ...]) -> None:
    (runs.folder / "app.py").touch()

    assert rest(runs.launch(*ORBIT, "dev", *arguments)) == (2, "")
    assert "--app" in runs.stderr()
    runs.nothing_is_left()
