"""`task.result` and `aresult`, with SQLAlchemy. The sites of Django have their own tests."""

import asyncio
from decimal import Decimal
from functools import partial

import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Session

from receiver.outbox.records import progress
from receiver.testing import apply, make_event, run_tasks
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

RECEIPT = jobs.Receipt(Decimal("19.99"))


@pytest.fixture
def read(receiver):
    def result(task, key):
        with engine_of(receiver.dsns.run).connect() as connection:
            return task.result(key, connection)

    return partial(asyncio.to_thread, result)


@pytest.fixture
async def paid(shop):
    await shop.commit(jobs.charge.statement(jobs.Charge(1999), key="a"))
    return (await run_tasks(jobs.app, dsn=shop.dsn))[0]


async def test_a_task_is_pending_until_its_result_is_stored(shop, read):
    await shop.commit(statement := jobs.charge.statement(jobs.Charge(1999)))
    waiting = await read(jobs.charge, statement.key)
    assert (waiting.key, waiting.state, waiting.result, waiting.task_id) == (statement.key, "PENDING", None, None)
    event, _ = await run_tasks(jobs.app, dsn=shop.dsn)
    done = await read(jobs.charge, statement.key)
    assert (done.state, done.result, done.task_id) == ("SUCCEEDED", RECEIPT, event.task_id)


async def test_an_unknown_key_and_that_of_another_task_have_no_result(paid, read):
    assert [await read(jobs.charge, key) for key in ("b", "A", "", "北", "' OR 1 -- ")] == [None] * 5
    assert await read(jobs.mail, "a") is None


async def test_each_other_end_has_its_state_and_no_result(shop, read):
    await shop.commit(*(jobs.moody.statement([key], key=key) for key in ("fail", "raise", "refused", "discarded")))
    await shop.sql("UPDATE receiver_outbox SET state = operation_key WHERE operation_key IN ('refused', 'discarded')")
    await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    found = [await read(jobs.moody, key) for key in ("fail", "raise", "refused", "discarded")]
    assert [one.state for one in found] == ["FAILED", "NEEDS_REVIEW", "REFUSED", "DISCARDED"]
    assert (found[0].error_code, {one.result for one in found}) == ("NO", {None})


async def test_the_receivers_name_comes_from_the_environment(shop, read, monkeypatch):
    await shop.commit(jobs.unheard.statement(7, key="a"))
    await run_tasks(jobs.app, dsn=shop.dsn, name="second")
    monkeypatch.setenv("RECEIVER_NAME", "second")
    assert (await read(jobs.unheard, "a")).result == 7


async def test_every_kind_of_session_reads_it(paid, shop, receiver):
    class Base(DeclarativeBase):
        pass

    async def in_async(tx, event):
        found.append(await jobs.charge.aresult("a", tx))

    def in_thread(session):
        with session:
            return jobs.charge.result("a", session)

    engine = engine_of(receiver.dsns.run)
    found = [await asyncio.to_thread(in_thread, one) for one in (Session(engine), Session(binds={Base: engine}))]
    url = engine.url.set(drivername="mysql+aiomysql")
    async with AsyncSession(create_async_engine(url, poolclass=NullPool)) as one:
        found.append(await jobs.charge.aresult("a", one))
        with pytest.raises(TypeError, match="aresult"):
            jobs.charge.result("a", one)
    await apply(lambda tx, event: found.append(jobs.charge.result("a", tx)), make_event(), dsn=shop.dsn)
    await apply(in_async, make_event(), dsn=shop.dsn)
    assert [one.result for one in found] == [RECEIPT] * 5
    for wrong in (None, engine):
        with pytest.raises(TypeError, match="session"):
            jobs.charge.result("a", wrong)


async def test_each_table_is_read_by_its_primary_key(paid, shop):
    await shop.commit(*(jobs.unheard.statement(number) for number in range(10)))
    await run_tasks(jobs.app, dsn=shop.dsn)
    query = progress.progress_query() % {"name": "'task-result-view'", "key": "'a'", "handler": "'jobs.charge'"}
    plan = await shop.sql(f"EXPLAIN FORMAT=TRADITIONAL {query}")
    assert [(row["key"], row["rows"]) for row in plan] == [("PRIMARY", 1)] * 3
