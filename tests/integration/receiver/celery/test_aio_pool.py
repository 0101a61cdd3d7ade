"""An application that has replaced Celery's tracer with that of celery-aio-pool."""

import pytest

from tests.support.django_celery.site import site  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.database_loop_project import Project

# ruff: noqa: F811 - fixtures

IN_WORKER = """
results = [task.delay() for task in [awaits, retries, returns_coroutine] * 2 + [has_sentry]]
print(*(result.get(timeout=60, interval=0.1, propagate=False) for result in results))
"""
EAGER = """
print(*(task.apply().result for task in [awaits, retries, returns_coroutine]))
"""


def project_of(site, **variables):
    return Project(site.dsn, with_django=False, jobs="tests.support.receiver.celery_apps.aio_pool_jobs", **variables)


@pytest.mark.parametrize(
    ("pool", "with_sentry"),
    [
        pytest.param("--processes", "yes", marks=pytest.mark.medium),
        pytest.param("--threads", "", marks=pytest.mark.long),
    ],
)
async def test_tasks_and_hooks_share_one_loop(site, pool, with_sentry):
    project = project_of(site, WITH_SENTRY=with_sentry)
    await project.install()
    async with project.worker("-c", "2", pool):
        assert (await project.run(IN_WORKER)).split() == ["1"] * 6 + [str(bool(with_sentry))]


@pytest.mark.long
async def test_eager_calls_share_one_loop_too(site):
    assert (await project_of(site).run(EAGER)).split() == ["1"] * 3
