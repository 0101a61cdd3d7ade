"""A run that has sent its retry has not failed, whoever has called `retry()`. A failed run sends none."""

import json
from asyncio import to_thread
from uuid import uuid4

import pytest

from tests.integration.receiver.celery.test_ends import UNFINISHED
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import retrying_hook_jobs as jobs
from tests.support.receiver.fixtures.database_loop_project import Project

pytestmark = pytest.mark.lowest

long = pytest.mark.long
OUR_BACKEND = "receiver.celery:Backend"


@pytest.fixture(scope="module", params=[OUR_BACKEND, pytest.param("disabled", marks=long)])
async def project(request, mysql):
    database = await to_thread(mysql.create_database, "hooks")
    dsn = await to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
    project = Project(dsn, with_django=False, jobs=jobs.__name__, HOOKS_BACKEND=request.param)
    await project.install()
    async with project.worker("-c", "1"):
        yield project
    await to_thread(mysql.drop_database, database)


async def run(project, hook, *, task="book", failures=1, **options):
    """Return the status of each run, and how often the task is listed as failed."""
    task_id = str(uuid4())
    await project.run(f"{task}.apply_async(({hook!r}, {failures}), task_id={task_id!r}, **{options})")
    await eventually(lambda: sql(project.dsn, UNFINISHED), lambda rows: rows[0][0] == 0, within_s=90)
    history = json.loads(await project.command("show", "task", task_id, "--json"))["history"]
    failed = await project.command("tasks", "--state", "failed", "--json")
    return [entry["status"] for entry in history], sum(task_id in line for line in failed.splitlines())


@pytest.mark.long
@pytest.mark.parametrize(
    "hook",
    ["on_failure", *(pytest.param(hook, marks=long) for hook in ("after_return", "task_failure", "body", "rejecting"))],
)
async def test_a_retried_run_has_not_failed(project, hook):
    assert await run(project, hook) == (["RETRIED", "SUCCEEDED"], 0)


@long
async def test_only_the_last_run_fails(project):
    assert await run(project, "on_failure", failures=2) == (["RETRIED", "FAILED"], 1)


@long
@pytest.mark.parametrize("project", [OUR_BACKEND], indirect=True)
async def test_a_retry_outweighs_a_later_hard_limit(project):
    assert await run(project, "hanging", time_limit=3) == (["RETRIED", "SUCCEEDED"], 0)


@pytest.mark.parametrize(
    "hook", ["on_failure", *(pytest.param(hook, marks=long) for hook in ("after_return", "task_failure"))]
)
async def test_a_hook_can_retry_a_task_with_exactly_once(project, hook):
    assert await run(project, hook, task="credit") == (["RETRIED", "SUCCEEDED"], 0)
