"""The backend for `django.tasks`, here with Django 5.2 and the backport.

noxfile.py sets SITE_PYTHON to one with Django 6, and SITE_TASKS to each of the two packages.
"""

import json
import os
import sys
from functools import partial

import pytest

from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES
from orbit.sdk import OrbitClient, TaskState
from tests.support.database.admin import named_rows
from tests.support.database.copies import install_or_copy
from tests.support.database.revealing import OLD_KEY, tables_with
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

pytestmark = pytest.mark.django_tasks

SITE = "tests.support.django_tasks"
PYTHON = os.environ.get("SITE_PYTHON", sys.executable)


class SiteProcess(ReceiverProcess):
    def __init__(self, *command, variables, python=PYTHON):
        super().__init__(*command, variables=variables, module=f"{SITE}.manage")
        self._command = (python, *self._command[1:])


async def manage(*command, variables, python=PYTHON):
    async with SiteProcess(*command, variables=variables, python=python) as process:
        code, out = await process.ended(within_s=200)
    assert code == 0, "\n".join([out, *process.noise])
    return out, "\n".join(process.noise)


async def install(site, dsn):
    await install_or_copy(SITE, dsn, lambda: manage("migrate", "--run-syncdb", variables=site))


def old_backport(folder):
    """Return the variables with which the installed backport has the version 0.9.0."""
    (info := folder / "django_tasks-0.9.0.dist-info").mkdir()
    (info / "METADATA").write_text("Name: django-tasks\nVersion: 0.9.0\n")
    return {"PYTHONPATH": str(folder)}


@pytest.fixture
def dsn(mysql):
    database = mysql.create_database("site")
    privileges = (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES, "DELETE", "ALTER", "INDEX", "DROP", "REFERENCES")
    yield mysql.create_account(database, privileges, for_tests=True)
    mysql.drop_database(database)


@pytest.fixture
def site(dsn):
    chosen = {name: os.environ[name] for name in ("SITE_DRIVER", "SITE_TASKS") if name in os.environ}
    return {"SITE_DATABASE": dsn.render(), **chosen}


@pytest.mark.medium
async def test_the_sites_own_tests_pass(site):
    _, report = await manage("test", f"{SITE}.jobs.checks", variables=site)
    assert "Ran 29 tests" in report


@pytest.mark.long
@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
async def test_receiver_work_runs_what_another_process_enqueues(site, dsn, tmp_path, node, credentials, is_encrypted):
    site |= {"SITE_KEY": OLD_KEY} if is_encrypted else {}
    await install(site, dsn)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn) | site
    del variables["ORBIT_RECEIVER_DSN"]
    async with SiteProcess("receiver", "work", variables=variables) as worker:
        await worker.logged(message("working"))
        out, _ = await manage("shell", "-v0", "-c", f"from {SITE}.jobs.story import tell; tell()", variables=site)
    assert json.loads(out) == {
        "past": [[1.0], {"a": "中"}],
        "soon": [[], {}],
        "async": 1,
        "failed": "builtins.ValueError",
        "again": 2,
        "hung": "receiver.django.tasks.OutcomeUnknown",
        "far": ["READY", "submitted"],
    }
    # The framework logs the exception itself, and what others log stays whole.
    assert {line["logger"] for line in worker.log if "private" in str(line)} <= {"django_tasks", "django.tasks"}
    assert ("private argument of a task" in str(worker.log)) != is_encrypted
    assert "private" not in str(worker.noise)
    assert bool(await tables_with(partial(named_rows, dsn), "private argument of a task")) != is_encrypted


@pytest.mark.long
async def test_a_process_only_takes_the_tasks_of_its_queues(site, dsn, tmp_path, node, credentials):
    await install(site, dsn)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=dsn) | site
    both = f"from {SITE}.jobs.work import echo; echo.enqueue(); echo.using(queue_name='mail').enqueue()"
    await manage("shell", "-v0", "-c", both, variables=site)
    async with (
        SiteProcess("receiver", "work", "--queues", "mail", variables=variables) as worker,
        OrbitClient.from_environment(variables) as client,
    ):
        await worker.logged(message("working"))
        done = await eventually(lambda: client.list_tasks(TaskState.SUCCEEDED), lambda page: page.tasks)
        waiting = await client.list_tasks(TaskState.WAITING)
    assert [[one.labels["queue_name"] for one in page.tasks] for page in (done, waiting)] == [["mail"], ["default"]]


@pytest.mark.long
async def test_the_start_counts_the_imported_tasks_and_not_their_one_handler(site):
    code = f"import {SITE}.jobs.work; from receiver.django import app; print(*app.served_tasks())"
    out, _ = await manage("shell", "-v0", "-c", code, variables=site)
    assert {name.rpartition(".")[0] for name in out.split()} == {f"{SITE}.jobs.work"}


async def test_an_old_backport_is_refused_with_the_version_that_is_needed(site, tmp_path):
    variables = site | old_backport(tmp_path) | {"SITE_TASKS": "django_tasks"}
    async with SiteProcess("shell", "-c", f"import {SITE}.jobs.work", variables=variables) as process:
        code, _ = await process.ended()
    assert code != 0
    assert "django-tasks 0.12 or newer, not 0.9.0" in process.noise[-1]
