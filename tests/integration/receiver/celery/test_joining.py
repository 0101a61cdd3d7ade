"""The warning for a task in `joining` whose transaction nobody has ended."""

import gc
from asyncio import to_thread
from contextlib import suppress

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from receiver import Router
from receiver.celery import joining
from receiver.testing import apply, make_event, submitted
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

KINDS = {
    "session": Session,
    "scoped": lambda engine: scoped_session(sessionmaker(engine)),
    "connection": lambda engine: engine.connect(),
}


def after_the_commit(joined):
    jobs.slow.delay()
    joined.commit()
    jobs.add.delay(1, 1)


def to_another_queue(_):
    jobs.add.apply_async((1, 1), queue="other")


def before_the_first_statement(joined):
    jobs.add.delay(1, 1)
    joined.execute(text("SELECT 1"))
    joined.commit()


def rolled_back(joined):
    jobs.add.delay(1, 1)
    joined.rollback()


def rolled_back_and_read(joined):
    rolled_back(joined)
    joined.execute(text("SELECT 1"))


def with_an_exception(_):
    jobs.add.delay(1, 1)
    raise KeyError


def in_savepoints(joined):
    with suppress(KeyError), joined.begin_nested():
        jobs.slow.delay()
        raise KeyError
    with joined.begin_nested():
        jobs.add.delay(1, 1)
    with suppress(KeyError), joined.begin_nested():
        jobs.slow.delay()
        raise KeyError


def beside_another_write(joined):
    joined.execute(text("INSERT INTO notes (said) VALUES ('uncommitted')"))
    in_savepoints(joined)


def named(caplog):
    """Return the tasks that each warning names."""
    texts = [one.getMessage() for one in caplog.records if (one.name, one.levelname) == ("receiver.celery", "WARNING")]
    return [[name for name in ("jobs.add", "jobs.slow") if name in one] for one in texts]


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
async def test_a_close_only_drops_tasks_with_other_writes_and_names_them(shop, caplog, kind):
    def send(story):
        joined = KINDS[kind](engine_of(shop.run_dsn))
        try:
            with joining(joined):
                story(joined)
        finally:
            getattr(joined, "remove", joined.close)()

    for story, warnings, tasks in (
        (rolled_back, [], 0),
        (rolled_back_and_read, [], 0),
        (with_an_exception, [], 0),
        (beside_another_write, [["jobs.add"]], 0),
        (in_savepoints, [], 1),
        (to_another_queue, [], 2),
        (after_the_commit, [], 4),
        (before_the_first_statement, [], 5),
    ):
        caplog.clear()
        with suppress(KeyError):
            await to_thread(send, story)
        assert (named(caplog), len(await submitted(dsn=shop.dsn))) == (warnings, tasks), story.__name__


async def test_a_session_that_is_only_dropped_names_its_tasks(shop, caplog):
    def send():
        with joining(Session(engine_of(shop.run_dsn))):
            jobs.add.delay(1, 1)
        gc.collect()

    await to_thread(send)
    assert (named(caplog), await submitted(dsn=shop.dsn)) == ([["jobs.add"]], [])


async def test_there_is_no_warning_if_somebody_else_commits(shop, caplog):
    def send():
        engine = engine_of(shop.run_dsn)
        with engine.begin() as connection, Session(connection) as session, joining(session):
            jobs.add.delay(1, 1)
        with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection, joining(connection):
            connection.execute(text("BEGIN"))
            jobs.add.delay(2, 2)
            connection.execute(text("COMMIT"))

    def on_result(tx, event):
        with joining(tx.session):
            jobs.add.delay(3, 3)

    await to_thread(send)
    router = Router()
    router.on("a")(on_result)
    await apply(router, make_event(handler="a"), dsn=shop.dsn)
    assert (named(caplog), len(await submitted(dsn=shop.dsn))) == ([], 3)
