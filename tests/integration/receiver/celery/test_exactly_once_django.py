"""A Celery task with `exactly_once` on Django's connection. One worker with children runs all tests."""

import json
from asyncio import to_thread

import pytest

from tests.integration.receiver.celery.test_ends import UNFINISHED
from tests.support.database.admin import sql
from tests.support.django_celery.site import PACKAGE, Site
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import message

long = pytest.mark.long

TASKS = f"{PACKAGE}.exactly_once_tasks"


@pytest.fixture(scope="module")
async def site(mysql, tmp_path_factory):
    database, folder = await to_thread(mysql.create_database, "entries"), tmp_path_factory.mktemp("entries")
    made = Site(await to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True), folder)
    made.settings = {"CELERY_IMPORTS": [TASKS]}
    await made.install()
    await sql(made.dsn, "CREATE TABLE entries (id SERIAL PRIMARY KEY, word TEXT, way TEXT)")
    async with made.process("receiver", "work", "-c", "2") as worker:
        await worker.logged(message("working"), within_s=120)
        yield made
    await to_thread(mysql.drop_database, database)


async def run(site, task, word):
    """Return Celery's state and value, and the ways in which rows were written."""
    await site.run(f"from {TASKS} import {task}\n{task}.apply_async([{word!r}], task_id={word!r})")
    await eventually(lambda: sql(site.dsn, UNFINISHED), lambda rows: rows[0][0] == 0, within_s=90)
    query = "SELECT status, result FROM django_celery_results_taskresult WHERE task_id = %s"
    ((state, value),) = await sql(site.dsn, query, word)
    rows = await sql(site.dsn, "SELECT way FROM entries WHERE word = %s ORDER BY id", word)
    return state, json.loads(value), [way for (way,) in rows]


async def test_the_orm_tx_and_delay_share_one_transaction(site):
    assert await run(site, "book", "good") == ("SUCCESS", [2, 2], ["orm", "tx", "sent"])
    state, error, ways = await run(site, "book", "failing")
    assert (state, error["exc_type"], ways) == ("FAILURE", "LookupError", [])


@long
async def test_a_kill_after_the_commit_doubles_no_row_and_no_task(site):
    assert await run(site, "book", "dying") == ("SUCCESS", [2, 2], ["orm", "tx", "sent"])
    assert (site.calls()["died"], site.calls()["dying"]) == (1, 1)


@pytest.mark.parametrize("word", ["raised", *(pytest.param(word, marks=long) for word in ("caught", "in a thread"))])
async def test_a_write_through_a_second_connection_is_refused(site, word):
    state, error, ways = await run(site, "stray", word)
    assert (state, ways) == ("FAILURE", [])
    assert (error["exc_type"], "another connection" in str(error["exc_message"])) == ("NotAllowed", True)


async def test_a_variable_of_the_application_stays_and_one_of_a_task_does_not_reach_the_next(site):
    assert (await run(site, "sign", "as another"))[2] == ["another", "another"]
    for word in ("first", "second", "third"):  # so that the same child gets one
        assert (await run(site, "sign", word))[2] == ["shop", "shop"]
