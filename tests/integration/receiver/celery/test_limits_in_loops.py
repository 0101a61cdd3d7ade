"""A task's time limits also count the time of its writes and reads, unless those stall."""

import pytest

from tests.support.django_celery.site import site  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.database_loop_project import Project

SEND = """
for what in {calls}:
    for limit in ("soft_time_limit", "time_limit"):
        result = loop.apply_async((what,), **{{limit: 1}})
        print(type(result.get(timeout=60, interval=0.1, propagate=False)).__name__)
"""
ALL_CALLS = ["update_state", "delay", "read"]


@pytest.mark.parametrize(
    ("backend", "with_django", "calls"),
    [
        pytest.param("receiver.celery:Backend", False, ["update_state"], marks=pytest.mark.medium),
        pytest.param("receiver.celery:Backend", True, ALL_CALLS, marks=pytest.mark.long),
        pytest.param("django-db", True, ALL_CALLS, marks=pytest.mark.long),
    ],
)
async def test_a_limit_ends_a_loop_that_only_uses_the_database(site, backend, with_django, calls):  # noqa: F811
    project = Project(site.dsn, with_django=with_django, LOOPING_BACKEND=backend)
    await project.install()
    async with project.worker("-c", "1"):
        ends = await project.run(SEND.format(calls=calls))
    assert ends.split() == ["SoftTimeLimitExceeded", "TimeLimitExceeded"] * len(calls)


SEND_SLOWLY = """
for slow_call in (0, 1):  # the first one measures the payload, and the second one writes it
    result = send_slowly.apply_async((slow_call,), soft_time_limit=1)
    print(type(result.get(timeout=60, interval=0.1, propagate=False)).__name__)
"""


@pytest.mark.long
async def test_a_soft_limit_reaches_a_task_that_is_encoding_another_one(site):  # noqa: F811
    project = Project(site.dsn, with_django=False)
    await project.install()
    async with project.worker("-c", "1"):
        ends = await project.run(SEND_SLOWLY)
    assert ends.split() == ["SoftTimeLimitExceeded"] * 2
