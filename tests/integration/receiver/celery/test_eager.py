"""Eager calls beside an open transaction, and of encrypted tasks."""

from asyncio import to_thread

import pytest
from celery import chord
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool, text
from sqlalchemy.orm import Session, sessionmaker

from orbit.mysql.dsn import DSN
from orbit.sdk import InvalidConfiguration
from receiver import once
from receiver.celery import joining
from tests.support.database.revealing import OLD_KEY, tables_with
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.manual_examples import engine_of

# ruff: noqa: F811 - fixtures

SECRET = "correct-horse-battery-staple"


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if "run_tasks_sync" in record.getMessage()]


async def test_an_eager_task_before_the_commit_of_a_flask_view_warns_before_it_begins(make_site, caplog):
    site, app = make_site(task_always_eager=True), Flask("shop")
    await site.shop.sql("CREATE TABLE eager_orders (id INT PRIMARY KEY)")
    app.config["SQLALCHEMY_DATABASE_URI"] = engine_of(DSN.parse(site.shop.dsn)).url
    db = SQLAlchemy(app, engine_options={"poolclass": NullPool})

    def book():
        with app.app_context():
            return warnings_in(caplog), db.session.scalar(text("SELECT COUNT(*) FROM eager_orders"))

    task = site.task(book)

    @app.post("/orders")
    @joining(db.session)
    def place_order():
        db.session.execute(text("INSERT INTO eager_orders VALUES (1)"))
        results = [task.delay().get() for _ in range(2)]
        db.session.commit()
        return results

    try:
        first, second = (await to_thread(app.test_client().post, "/orders")).json
    finally:
        await site.shop.sql("DROP TABLE eager_orders")
    (warning,), visible_orders = first
    assert (task.name in warning, visible_orders) == (True, 0)
    assert second == first, "a view with many tasks warns once"


async def test_so_does_one_in_a_function_of_once(make_site, caplog):
    site = make_site(task_always_eager=True)
    task = site.task(lambda: len(warnings_in(caplog)))
    send = once(lambda session: task.delay().get(), session=sessionmaker(engine_of(site.shop.run_dsn)))
    assert await to_thread(send) == 1


async def test_without_an_open_transaction_or_eager_mode_there_is_no_warning(site, caplog):
    def call():
        with Session(engine_of(site.shop.run_dsn)) as session, joining(session):
            session.execute(text("SELECT 1"))
            site.echo.apply(["meant to run here"])
            session.commit()
            site.app.conf.task_always_eager = True
            site.echo.delay("after the commit")
        site.echo.delay("outside")

    await to_thread(call)
    assert (len(site.calls), warnings_in(caplog)) == (3, [])


@pytest.fixture
def keys(monkeypatch):
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", OLD_KEY)


def reporter(site, **options):
    def report(self, secret):
        self.update_state(state="PROGRESS", meta={"secret": secret})
        site.echo.delay(secret)
        return secret

    return site.task(report, bind=True, **options)


def async_reporter(site):
    async def report(self, secret):
        await to_thread(self.update_state, state="PROGRESS", meta={"secret": secret})
        await to_thread(site.echo.delay, secret)

    return site.task(report, bind=True, encrypted=True)


def source(site):
    return site.task(lambda: SECRET, encrypted=True)


CALLS = {
    "option of the task": lambda site: reporter(site, encrypted=True).s(SECRET),
    "option of the call": lambda site: reporter(site).s(SECRET).set(encrypted=True),
    "async": lambda site: async_reporter(site).s(SECRET),
    "map": lambda site: site.task(lambda secret: site.echo.delay(secret).id, encrypted=True).map([SECRET]),
    "later step": lambda site: source(site).s() | reporter(site).s(),
    "earlier step": lambda site: reporter(site).s(SECRET) | source(site).si(),
    "callback": lambda site: chord([source(site).s()], reporter(site).s()),
}


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    "name", [name if name == "option of the task" else pytest.param(name, marks=pytest.mark.long) for name in CALLS]
)
async def test_what_an_encrypted_eager_task_stores_and_sends_is_encrypted(site, name):
    await to_thread(CALLS[name](site).apply, throw=True)
    assert await tables_with(site.shop.sql, SECRET) == []
    await site.run()
    assert site.calls in ([SECRET], [[SECRET]])


@pytest.mark.usefixtures("keys")
async def test_its_progress_can_be_read_and_the_next_plain_task_stays_readable(site):
    result = await to_thread(reporter(site, encrypted=True).apply, [SECRET])
    assert await to_thread(site.read, result.id) == ("PROGRESS", {"secret": SECRET})
    await to_thread(reporter(site).apply, [SECRET])
    assert {"receiver_outbox", "receiver_results"} <= set(await tables_with(site.shop.sql, SECRET))


@pytest.mark.usefixtures("keys")
async def test_a_task_that_gets_the_value_of_an_encrypted_eager_one_is_encrypted(site):
    inner = source(site)
    assert await site.value(site.task(lambda: inner.apply().result).s()) == SECRET
    assert await tables_with(site.shop.sql, SECRET) == []


async def test_without_a_key_an_encrypted_eager_task_runs_but_stores_nothing(site):
    inner = source(site)
    assert await site.value(site.task(lambda: len(inner.apply().result)).s()) == len(SECRET)
    result = await to_thread(reporter(site, encrypted=True).apply, [SECRET])
    assert isinstance(result.result, InvalidConfiguration)
    assert await tables_with(site.shop.sql, SECRET) == []


async def test_an_eager_upsert_with_a_list_formats_its_update_clause(site):
    def count(tx):
        upsert = "INSERT INTO eager_totals VALUES (:id, :n) ON DUPLICATE KEY UPDATE n = n % 100 + :n"
        return tx.execute(upsert, [{"id": 1, "n": 2}, {"id": 1, "n": 3}]), tx.fetch("SELECT n FROM eager_totals")

    task = site.task(count, exactly_once=True)
    await site.shop.sql("CREATE TABLE eager_totals (id INT PRIMARY KEY, n INT)")
    try:
        assert await to_thread(lambda: task.apply().get()) == (3, [(5,)])
    finally:
        await site.shop.sql("DROP TABLE eager_totals")


async def test_an_eager_task_expands_lists(site):
    def match(tx):
        query = "SELECT n, '%s' FROM (SELECT 1 AS n UNION SELECT 2) AS numbers WHERE n IN (:ids)"
        lists = [{"ids": [2, 3]}, {"ids": []}, {"ids": [1]}]
        return tx.fetch(query, lists), tx.execute(query, lists)

    task = site.task(match, exactly_once=True)
    assert await to_thread(lambda: task.apply().get()) == ([(2, "%s"), (1, "%s")], 2)


async def test_an_eager_task_can_lock(site):
    def count_locks(*, tx):
        tx.lock("forum")
        return tx.fetch("SELECT COUNT(*) FROM receiver_state WHERE name LIKE 'lock:%'")

    task = site.task(count_locks, exactly_once=True)
    assert await to_thread(lambda: task.apply().get()) == [(1,)]


async def test_an_eager_task_gets_advice_for_a_lock_as_a_context_manager(site):
    def lock_a_block(*, tx):
        with tx.lock("forum"):
            pass

    task = site.task(lock_a_block, exactly_once=True)
    with pytest.raises(TypeError, match=r"transaction\.lock\(name\)"):
        await to_thread(lambda: task.apply().get())


async def test_an_eager_task_can_queue(site):
    def match(ids, *, tx):
        tx.execute_later("SET @n = 2")
        tx.execute_later("SELECT 1 FROM DUAL WHERE @n IN (:ids)", [{"ids": [2]}, {"ids": ids}], must_match=True)
        return tx.fetch("SELECT @n")

    task = site.task(match, exactly_once=True)
    assert await to_thread(lambda: task.apply([[1, 2]]).get()) == [(2,)]
    assert isinstance((await to_thread(task.apply, [[3]])).result, LookupError)
