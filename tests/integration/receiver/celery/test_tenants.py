"""A sender whose connection has changed to the database of a tenant, which has all tables too."""

from asyncio import to_thread
from contextlib import nullcontext
from dataclasses import replace

import pytest
from sqlalchemy import event, text
from sqlalchemy.orm import Session

from orbit.runtime.settings import SettingsError
from receiver import outbox
from receiver.celery import joining
from tests.support.database.admin import sql
from tests.support.django_celery.site import Site
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.manual_examples import engine_of

TABLES = ("receiver_outbox", "receiver_bodies", "receiver_revocations", "notes")
NOTE = "INSERT INTO notes (task_key, said) VALUES ('', '')"
LARGE = 600_000


@pytest.fixture
async def databases(shop, mysql):
    """Connections to the configured database and to the tenant's, with an account that may use both."""
    tenant = await to_thread(mysql.create_database, "tenant")
    for table in TABLES:
        await sql(tenant.admin, f"CREATE TABLE {table} LIKE {shop.run_dsn.database}.{table}")
    yield replace(tenant.admin, database=shop.run_dsn.database), tenant.admin
    await to_thread(mysql.drop_database, tenant)


async def counts(dsn):
    (row,) = await sql(dsn, "SELECT " + ", ".join(f"(SELECT COUNT(*) FROM {table})" for table in TABLES))
    return {table: count for table, count in zip(TABLES, row, strict=True) if count}


# A task, a large one, and a revocation with its notice.
SENT = {"receiver_outbox": 3, "receiver_bodies": 3, "receiver_revocations": 1}
CASES = [("0", {}, SENT), ("1", SENT, {})]


@pytest.mark.parametrize(("shared", "in_configured", "in_tenant"), CASES)
async def test_with_a_session(databases, monkeypatch, shared, in_configured, in_tenant):
    configured, tenant = databases

    def send(end):
        with Session(engine_of(configured)) as session, joining(session):
            session.execute(text(f"USE {tenant.database}"))
            session.execute(text(NOTE))
            jobs.add.delay(1, 1).revoke()
            jobs.add.delay("x" * LARGE, "")
            end(session)

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", configured.render())
    monkeypatch.setenv("RECEIVER_SHARED_OUTBOX", shared)
    await to_thread(send, Session.rollback)
    await to_thread(send, Session.commit)
    assert (await counts(configured), await counts(tenant)) == (in_configured, in_tenant | {"notes": 1})


@pytest.mark.parametrize("send", [lambda: jobs.add.delay(1, 1), lambda: jobs.add.AsyncResult("id").revoke()])
async def test_without_the_setting_a_session_is_refused(databases, monkeypatch, send):
    configured, tenant = databases

    def try_to_send():
        with Session(engine_of(configured)) as session, joining(session):
            session.execute(text(f"USE {tenant.database}"))
            with pytest.raises(SettingsError, match=f"RECEIVER_SHARED_OUTBOX.*{tenant.database}"):
                send()
            session.commit()

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", configured.render())
    await to_thread(try_to_send)
    assert (await counts(configured), await counts(tenant)) == ({}, {})


def by_use(configured, tenant):
    connection = engine_of(configured).connect()
    connection.execute(text(f"USE {tenant.database}"))
    return connection


def by_map(configured, tenant):
    return engine_of(configured).execution_options(schema_translate_map={None: tenant.database}).connect()


def by_url(_, tenant):
    return engine_of(tenant).connect()


@pytest.mark.parametrize("shared", ["", "0", "1"])
@pytest.mark.parametrize("connect", [by_use, *(pytest.param(way, marks=pytest.mark.long) for way in (by_map, by_url))])
async def test_with_a_statement(databases, monkeypatch, connect, shared):
    def send():
        with connect(*databases) as connection:
            with nullcontext() if shared else pytest.raises(SettingsError, match="RECEIVER_SHARED_OUTBOX"):
                connection.execute(outbox.task("shop.charge", 1, key="first"))
                connection.execute(outbox.task("shop.mail", 1, key="second", after=["first"]))
            connection.commit()

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", databases[0].render())
    monkeypatch.setenv("RECEIVER_SHARED_OUTBOX", shared)
    await to_thread(send)
    both = {"receiver_outbox": 2}
    assert [await counts(dsn) for dsn in databases] == {"": [{}, {}], "0": [{}, both], "1": [both, {}]}[shared]


async def test_without_the_workers_dsn_the_engine_or_the_statement_names_the_database(databases, monkeypatch):
    configured, tenant = databases

    def send():
        with by_use(configured, tenant) as connection:
            task = outbox.task("shop.charge", 1, key="first")
            with pytest.raises(SettingsError, match="RECEIVER_SHARED_OUTBOX"):
                connection.execute(task)
            connection.execute(task, execution_options={"schema_translate_map": {None: configured.database}})
            connection.commit()

    monkeypatch.delenv("ORBIT_RECEIVER_DSN", raising=False)
    await to_thread(send)
    assert (await counts(configured), await counts(tenant)) == ({"receiver_outbox": 1}, {})


async def test_the_applications_listener_sees_the_statement(databases):
    def send():
        engine = engine_of(databases[0])
        event.listen(engine, "do_execute", lambda _, statement, *__: seen.append(statement))
        with engine.begin() as connection:
            connection.execute(outbox.task("shop.charge", 1, key="first"))

    seen = []
    await to_thread(send)
    assert sum("INSERT INTO receiver_outbox" in statement for statement in seen) == 1


async def test_another_value_of_the_setting_is_refused(databases, monkeypatch):
    def send():
        with Session(engine_of(databases[0])) as session, joining(session):
            jobs.add.delay(1, 1)

    monkeypatch.setenv("RECEIVER_SHARED_OUTBOX", "main")
    with pytest.raises(SettingsError, match="RECEIVER_SHARED_OUTBOX"):
        await to_thread(send)


IN_DJANGO = """
from django.db import connection, transaction

connection.cursor().execute("USE {tenant}")
for rolls_back in (True, False):
    with transaction.atomic():
        connection.cursor().execute("{note}")
        note.delay("small").revoke()
        note.delay("x" * {large})
        transaction.set_rollback(rolls_back)
"""


@pytest.mark.long
@pytest.mark.parametrize(("shared", "in_configured", "in_tenant"), CASES)
async def test_with_django(databases, tmp_path, shared, in_configured, in_tenant):
    configured, tenant = databases
    site = Site(configured, tmp_path)
    site.settings = {"RECEIVER_SHARED_OUTBOX": shared == "1"}
    await site.run(IN_DJANGO.format(tenant=tenant.database, note=NOTE, large=LARGE))
    assert (await counts(configured), await counts(tenant)) == (in_configured, in_tenant | {"notes": 1})


REFUSED_IN_DJANGO = """
from django.db import connection, transaction

connection.force_debug_cursor = True
with transaction.atomic():
    connection.queries_log.clear()
    note.delay("at home")
    assert len(connection.queries) == 1
connection.cursor().execute("USE {tenant}")
with transaction.atomic():
    for send in (lambda: note.delay("small"), lambda: note.AsyncResult("id").revoke()):
        try:
            send()
        except ValueError as error:
            assert "RECEIVER_SHARED_OUTBOX" in str(error)
        else:
            raise SystemExit("not refused")
"""


async def test_without_the_setting_django_is_refused(databases, tmp_path):
    configured, tenant = databases
    await Site(configured, tmp_path).run(REFUSED_IN_DJANGO.format(tenant=tenant.database))
    assert (await counts(configured), await counts(tenant)) == ({"receiver_outbox": 1}, {})
