"""The rules of `once(session=...)`, without a worker."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context

import pytest
from sqlalchemy import create_engine, event, select, text, update
from sqlalchemy.exc import DBAPIError, IntegrityError
from sqlalchemy.orm import sessionmaker

from receiver import App, once
from receiver.celery import joining
from receiver.testing import run_tasks_sync
from tests.support.receiver.fixtures.once_sessions import Base, Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401


def kinds(quick, *others):
    marked = [pytest.param(kind, marks=pytest.mark.long) for kind in others]
    return pytest.mark.parametrize("sessions", [quick, *marked], indirect=True)


ALL = kinds("async", "flask", "scoped", "maker")
SCOPED = kinds("flask", "scoped")


@pytest.fixture
def sessions(request, shop):
    return Sessions(request.param, shop.dsn)


def add(session, word="a"):
    session.add(Word(word=word))
    session.flush()


def update_with_cte(session):
    chosen = select(Word.id).distinct().cte()
    session.connection().execute(update(Word).where(Word.id == chosen.c.id).values(word="x"))


def existing_code(session):
    """It keeps a to g, and discards each x."""
    with session.begin():
        add(session, "a")
    try:
        add(session, "x")
        add(session, None)
    except IntegrityError:
        session.rollback()
    add(session, "b")
    with suppress(IntegrityError), session.begin_nested():
        add(session, "x")
        add(session, None)
    session.commit()
    add(session, "c")
    session.connection().commit()
    add(session, "x")
    session.close()
    add(session, "d")
    session.connection().connection.commit()
    with session.connection():
        add(session, "x")
    add(session, "e")
    session.execute(text("COMMIT"))
    getattr(session, "remove", session.close)()
    add(session, "f")
    session.commit()
    session.add(Word(word="g"))
    return 7


@pytest.mark.parametrize("sessions", ["flask", "scoped", "maker", "async"], indirect=True)
def test_existing_code_keeps_its_meaning_and_commits_once(shop, sessions):
    def work():
        value = sessions.once(existing_code)
        crash_first()
        return value

    assert (shop.in_task(sessions, work), shop.words(), shop.receipts()) == (7, "abcdefg", 1)


@ALL
@pytest.mark.parametrize("in_task", [True, False])
def test_an_exception_undoes_the_commits_of_the_function(shop, sessions, in_task):
    def work():
        with suppress(ZeroDivisionError):
            sessions.once(lambda session: existing_code(session) / 0)
        sessions.once(lambda session: add(session, "z"))

    shop.in_task(sessions, work) if in_task else sessions.opened()(work)()
    assert (shop.words(), shop.receipts()) == ("z", in_task)


def lose_connection(shop, session):
    Context().run(shop.sql, f"KILL {session.scalar(text('SELECT CONNECTION_ID()'))}")
    add(session, "x")


def deadlock(shop, session):
    """The rival has written more, so MySQL rolls the session back."""
    with shop.engine.connect() as rival, ThreadPoolExecutor(1) as pool:
        rows = [{"id": -number, "word": "x"} for number in range(2, 99)]
        Context().run(rival.execute, Word.__table__.insert(), rows)
        with session.begin_nested():
            session.execute(text("INSERT INTO words VALUES (-1, 'x')"))
            Context().run(pool.submit, rival.execute, text("INSERT INTO words VALUES (-1, 'x')"))
            session.execute(text("INSERT INTO words VALUES (-2, 'x')"))


@ALL
@pytest.mark.parametrize("fault", [lose_connection, deadlock])
@pytest.mark.parametrize("is_caught", [False, True])
def test_a_lost_transaction_is_repeated_unless_the_function_goes_on(shop, sessions, fault, is_caught):
    faults = [fault]

    def save(session):
        add(session)
        session.commit()
        try:
            if faults:
                faults.pop()(shop, session)
        except DBAPIError:
            session.rollback()
            if not is_caught:
                raise
        add(session, "b")
        session.commit()

    with pytest.raises(RuntimeError, match="lost its transaction") if is_caught else nullcontext():
        shop.in_task(sessions, lambda: sessions.once(save))
    assert (shop.words(), shop.receipts()) == (("", 0) if is_caught else ("ab", 1))


@ALL
def test_a_repeated_call_refuses_an_instance_that_believes_it_is_stored(shop, sessions):
    word = Word(word="a")

    def save(session):
        session.add(word)
        session.commit()
        lose_connection(shop, session)

    with pytest.raises(RuntimeError, match="adds a Word from outside"):
        shop.in_task(sessions, lambda: sessions.once(save))


@pytest.mark.parametrize("options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}])
def test_an_engine_with_autocommit_gets_a_transaction_and_keeps_its_setting(shop, options):
    sessions = Sessions("scoped", shop.dsn, **options)

    def work():
        with suppress(ZeroDivisionError):
            sessions.once(lambda session: add(session, "x") or 1 / 0)
        add(sessions.factory, "a")
        sessions.once(lambda session: add(session, "b") or session.close())
        add(sessions.factory, "c")

    shop.in_task(sessions, work)
    assert (shop.words(), shop.receipts()) == ("abc", 1)


@ALL
def test_a_call_that_ddl_has_committed_halfway_is_not_skipped(shop, sessions):
    def save(session):
        session.execute(text("TRUNCATE words"))
        add(session)
        crash_first()

    with pytest.raises(RuntimeError, match="committed halfway"):
        shop.in_task(sessions, lambda: sessions.once(save))
    assert shop.words() == ""


def test_a_session_for_another_database_is_named(shop, mysql, caplog):
    other = mysql.create_database("other")
    sessions = Sessions("maker", mysql.create_account(other, ["ALL PRIVILEGES"], for_tests=True))

    def work():
        with pytest.raises(DBAPIError, match="a session for the receiver's database"):
            sessions.once(add)
        return "refused"

    assert shop.in_task(sessions, work) == "refused"
    assert "retention only removes" in caplog.text
    mysql.drop_database(other)


@kinds("binds")
def test_a_session_with_binds_uses_its_only_engine(shop, sessions):
    shop.in_task(sessions, lambda: [sessions.once(add), crash_first()])
    assert shop.words() == "a"


@pytest.mark.parametrize("way", ["second session", "engine or", "isolation_level"])
def test_a_write_that_would_escape_the_receipt_is_refused(shop, way):
    sessions = Sessions("maker", shop.dsn, pool_size=2)

    def save(session):
        if way == "isolation_level":
            session.connection(execution_options={"isolation_level": "SERIALIZABLE"})
        session.bind_mapper(Word, shop.engine)
        with sessions.factory() if way == "second session" else session as writer, writer.begin():
            add(writer)

    with pytest.raises(RuntimeError, match=way):
        shop.in_task(sessions, lambda: sessions.once(save))
    assert (shop.words(), shop.receipts()) == ("", 0)


@pytest.mark.parametrize("begins", ["before the step", "in an earlier step", "without a statement"])
def test_a_second_session_cannot_write_in_a_step_whenever_it_has_begun(shop, begins):
    sessions = Sessions("maker", shop.dsn, pool_size=2)

    def work():
        with sessions.factory() as second:
            if begins == "before the step":
                second.scalars(select(Word)).all()
            elif begins == "in an earlier step":
                sessions.once(lambda session: second.scalar(select(1)), key=1)
            else:
                second.begin()
            with pytest.raises(RuntimeError, match="second session"):
                sessions.once(lambda session: add(second, "x") or second.commit())
            second.rollback()
            add(second)
            second.commit()

    shop.in_task(sessions, work)
    assert shop.words() == "a"


def through_the_engine(sessions):
    with sessions.engine.begin() as connection:
        connection.execute(text("INSERT INTO words (word) VALUES ('a')"))


def after_a_comment(sessions):
    with sessions.factory.begin() as second:
        second.execute(text("# why\nINSERT INTO words (word) VALUES ('a')"))


def in_a_thread(sessions):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(through_the_engine, sessions)


@pytest.mark.parametrize("write", [through_the_engine, after_a_comment, in_a_thread])
def test_a_write_through_another_connection_is_refused_even_if_it_is_caught(shop, write):
    sessions = Sessions("maker", shop.dsn, pool_size=2)

    def note(session):
        add(session, "b")
        with suppress(RuntimeError):
            write(sessions)

    with pytest.raises(RuntimeError, match="RECEIVER_ACCEPT_OUTSIDE_WRITES"):
        shop.in_task(sessions, lambda: sessions.once(note))
    assert shop.words() == ""


def test_such_a_write_can_be_accepted(shop, monkeypatch):
    monkeypatch.setenv("RECEIVER_ACCEPT_OUTSIDE_WRITES", "1")
    sessions = Sessions("maker", shop.dsn, pool_size=2)
    shop.in_task(sessions, lambda: sessions.once(lambda session: through_the_engine(sessions)))
    assert shop.words() == "a"


@ALL
def test_a_listener_of_after_commit_waits_for_the_real_commit(shop, sessions):
    mails = []

    def save(session):
        event.listen(session() if callable(session) else session, "after_commit", lambda _: mails.append(word.word))
        session.add(word := Word(word="a"))
        session.commit()
        assert word.id
        crash_first()

    shop.in_task(sessions, lambda: sessions.once(save))
    assert (mails, shop.words()) == (["a"], "a")


def test_with_such_a_listener_a_function_commits_only_once(shop):
    sessions = Sessions("maker", shop.dsn)
    event.listen(sessions.factory, "after_commit", lambda _: None)

    def save(session):
        add(session, "a")
        session.commit()
        session.execute(text("INSERT INTO words (word) VALUES ('b')"))

    with pytest.raises(RuntimeError, match="defer_listeners=False"):
        once(save, session=sessions.factory)()
    once(save, session=sessions.factory, defer_listeners=False)()
    assert shop.words() == "ab"


@SCOPED
def test_steps_take_the_instances_of_a_query(shop, sessions):
    shop.sql("INSERT INTO words (word) VALUES ('a'), ('b'), ('c')")

    def mark(word):
        word.word += "!"
        sessions.factory.commit()
        if word.word == "b!":
            raise KeyError

    def work():
        for word in sessions.factory.scalars(select(Word)):
            with suppress(KeyError):
                once(mark, key=word.id, session=sessions.factory)(word)
            crash_first()

    shop.in_task(sessions, work)
    assert shop.words() == "a!bc!"


@SCOPED
@pytest.mark.parametrize(
    "before",
    [
        pytest.param(lambda session: session.add(Word(word="x")), id="pending"),
        pytest.param(add, id="flushed"),
        pytest.param(update_with_cte, id="cte"),
        pytest.param(lambda session: session.begin(), id="begun"),
        pytest.param(lambda session: session.scalars(select(Word).execution_options(yield_per=1)), id="streaming"),
    ],
)
def test_uncommitted_work_before_a_step_is_refused(shop, sessions, before):
    shop.sql("INSERT INTO words (word) VALUES ('a'), ('b'), ('c')")

    def work():
        with before(sessions.factory) or nullcontext():
            sessions.once(add)

    with pytest.raises(RuntimeError, match="inside a transaction"):
        shop.in_task(sessions, work)
    assert shop.words() == "abc"


@kinds("flask")
def test_another_app_context_is_covered(shop, sessions):
    def save(session):
        session.scalars(select(Word)).all()
        with sessions.flask.app_context():
            add(session)
            session.commit()
        session.close()
        crash_first()

    shop.in_task(sessions, lambda: sessions.once(save))
    assert shop.words() == "a"


def test_a_task_calls_another_with_or_without_its_session(shop):
    factory = sessionmaker(shop.engine)

    @shop.task()
    @once(session=factory)
    def inner(word, session):
        add(session, word)
        if word == "x":
            raise KeyError

    @shop.task(bind=True)
    @once(session=factory)
    def outer(self, session, word):
        add(session, word)
        for passed in ({}, {"session": session}):
            inner("b", **passed)
            with suppress(KeyError):
                inner("x", **passed)
        session.commit()
        crash_first()
        return self.name

    assert (shop.finish(outer.delay("a")), shop.words(), shop.receipts()) == (outer.name, "abb", 1)
    with pytest.raises(TypeError, match="session"):
        outer.delay("a", session=1)


@ALL
def test_sent_tasks_commit_with_the_receipt(shop, sessions):
    received = []

    @shop.task()
    def notify(word):
        received.append(word)

    def save(session):
        target = session() if callable(session) else session
        event.listen(target, "after_commit", lambda _: notify.delay("listener"))
        session.add(word := Word(word="a"))
        session.commit()
        notify.delay(word.word)
        session.close()
        crash_first()

    shop.in_task(sessions, lambda: sessions.once(save))
    assert sorted(received) == ["a", "listener"]


@kinds("scoped")
def test_a_listener_that_need_not_wait_and_raises_once_runs_in_the_retry(shop, sessions):
    received, failures = [], [KeyError()]

    @shop.task()
    def notify():
        received.append("sent")

    def listener(_session):
        notify.delay()
        if failures:
            raise failures.pop()

    def save():
        event.listen(sessions.factory(), "after_commit", listener)
        add(sessions.factory)

    @shop.task(autoretry_for=(KeyError,), default_retry_delay=0)
    def work():
        with sessions.opened():
            once(save, session=sessions.factory, defer_listeners=False)()

    shop.finish(work.delay())
    assert (shop.words(), received, failures) == ("a", ["sent"], [])


@kinds("scoped")
def test_only_a_joining_inside_the_function_ties_tasks_to_its_rollbacks(shop, sessions):
    received = []

    @shop.task()
    def notify(word):
        received.append(word)

    def save(session):
        notify.delay("a")
        with joining(session):
            notify.delay("x")
            session.rollback()
            notify.delay("b")
        crash_first()

    shop.in_task(sessions, joining(sessions.factory)(lambda: sessions.once(save)))
    assert sorted(received) == ["a", "b"]


def test_the_steps_of_an_apps_async_task_run_concurrently(shop):
    sessions, app = Sessions("async", shop.dsn, pool_size=3), App()
    together, values = asyncio.Barrier(3), []

    async def save(word, session):
        async with session.begin():
            session.add(Word(word=word))
        await together.wait()
        return word

    @app.task("steps", idempotent=True, max_attempts=2)
    async def steps(words: str):
        values.extend(await asyncio.gather(*(once(save, key=word, session=sessions.factory)(word) for word in words)))
        await sessions.engine.dispose()
        raise KeyError

    with shop.engine.begin() as connection:
        connection.execute(steps.statement("abc"))
    run_tasks_sync(app, dsn=shop.dsn.render(), raise_errors=False)
    assert ("".join(values), shop.words()) == ("abcabc", "abc")


@pytest.mark.parametrize("database", ["mysql", "sqlite"])
def test_an_eager_task_stays_in_the_transaction_of_a_fixture(shop, database):
    engine, factory = shop.engine if database == "mysql" else create_engine("sqlite://"), sessionmaker()
    Base.metadata.create_all(engine)

    @shop.task()
    @once(session=factory)
    def save(session):
        add(session)
        session.commit()
        add(session, "b")

    with engine.connect() as connection:
        connection.begin()
        factory.configure(bind=connection)
        save.apply(throw=True)
        assert connection.scalars(select(Word.word)).all() == ["a", "b"]
        connection.rollback()
        assert connection.scalars(select(Word.word)).all() == []
    engine.dispose()
