"""A soft limit that expires inside a call of ours reaches the task, and only once."""

from tests.support.django_celery.site import site  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.database_loop_project import Project

JOBS = "tests.support.receiver.celery_apps.soft_limit_jobs"
SEND = """
for name, result in {name: call.delay(name) for name in CALLS}.items():
    print(name, result.get(timeout=90, interval=0.1), sep=":")
"""


async def test_a_soft_limit_reaches_the_task_once(site):  # noqa: F811
    project = Project(site.dsn, with_django=False, jobs=JOBS)
    await project.install()
    async with project.worker("-c", "1"):
        outcomes = dict(line.split(":") for line in (await project.run(SEND)).splitlines())
    assert outcomes == {
        **dict.fromkeys(("submit", "statement", "outbox", "value", "pool"), "SoftTimeLimitExceeded"),
        **dict.fromkeys(("handled in once", "handled beside"), "returned"),
    }
