"""Async tasks in a real worker, and an eager `tx` with Django."""

import pytest

from tests.support.django_celery.site import site  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.database_loop_project import Project

# ruff: noqa: F811 - fixtures

pytestmark = pytest.mark.long

LIMITS = """
def outcome(*args, **options):
    return query.apply_async(args, **options).get(timeout=60, interval=0.1, propagate=False)

first = outcome(0)
assert first[1] == 1 and outcome(0) == first, "the same connection serves the next task"
for blocks in (False, True):
    print(type(outcome(100, blocks, soft_time_limit=1)).__name__, outcome(0)[1])
print(type(outcome(100, time_limit=1)).__name__, outcome(0)[1])
"""
AT_ONCE = """
from celery import group
print(len(group(query.s(0.1) for _ in range(12)).delay().get(timeout=60)))
"""
EAGER = """
from django.db import connection, transaction

cursor = connection.cursor()
cursor.execute("CREATE TEMPORARY TABLE words (name TEXT)")

@app.task(name="rename", exactly_once=True)
def rename(name, tx=None):
    tx.execute("UPDATE words SET name = :name", {"name": name})
    assert name == "good"

app.conf.task_always_eager = True
with transaction.atomic():
    cursor.execute("INSERT INTO words VALUES ('old')")
    rename.delay("good").get()
    print(rename.delay("bad").state, cursor.execute("SELECT * FROM words WHERE name = 'good'"))
    transaction.set_rollback(True)
print(cursor.execute("SELECT * FROM words"))
"""


async def installed(site, *, with_django=False, **variables):
    project = Project(site.dsn, with_django=with_django, LOOPING_BACKEND="receiver.celery:Backend", **variables)
    await project.install()
    return project


async def test_a_child_keeps_its_loop_and_a_limit_ends_the_coroutine(site):
    project = await installed(site)
    async with project.worker("-c", "1"):
        ends = await project.run(LIMITS)
    assert ends.splitlines() == ["SoftTimeLimitExceeded 1", "SoftTimeLimitExceeded 1", "TimeLimitExceeded 1"]


async def test_threads_replace_a_custom_pool_and_share_an_engine(site):
    project = await installed(site, LOOPING_POOL="aio_pool:Pool")
    async with project.worker("-c", "4") as worker:
        assert (await project.run(AT_ONCE)).split() == ["12"]
    assert "remove the custom pool" in str([worker.log, worker.noise])


async def test_an_eager_body_joins_the_transaction_of_a_test_of_django(site):
    project = await installed(site, with_django=True)
    assert (await project.run(EAGER)).split() == ["FAILURE", "1", "0"]
