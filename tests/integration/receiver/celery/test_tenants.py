"""A sender whose connection has changed to the database of a tenant, which has all tables too."""

from asyncio import to_thread
from dataclasses import replace

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session

from orbit.runtime.settings import SettingsError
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
CASES = [(None, {}, SENT), ("0", {}, SENT), ("1", SENT, {})]


@pytest.mark.parametrize(("shared", "in_configured", "in_tenant"), CASES)
async def test_with_a_session(databases, monkeypatch, caplog, shared, in_configured, in_tenant):
    configured, tenant = databases

    def send(end):
        with Session(engine_of(configured)) as session, joining(session):
            session.execute(text(f"USE {tenant.database}"))
            session.execute(text(NOTE))
            jobs.add.delay(1, 1).revoke()
            jobs.add.delay("x" * LARGE, "")
            end(session)

    monkeypatch.setenv("ORBIT_RECEIVER_DSN", configured.render())
    monkeypatch.setenv("RECEIVER_SHARED_OUTBOX", shared or "")
    await to_thread(send, Session.rollback)
    await to_thread(send, Session.commit)
    assert (await counts(configured), await counts(tenant)) == (in_configured, in_tenant | {"notes": 1})
    warned = [one for one in caplog.messages if tenant.database in one and configured.database in one]
    assert len(warned) == (shared is None)


async def test_another_value_of_the_setting_is_refused(databases, monkeypatch):
    def send():
        with Session(engine_of(databases[0])) as session, joining(session):
            jobs.add.delay(1, 1)

    monkeypatch.setenv("RECEIVER_SHARED_OUTBOX", "main")
    with pytest.raises(SettingsError, match="RECEIVER_SHARED_OUTBOX"):
        await to_thread(send)


IN_DJANGO = """
from django.db import connection, transaction

connection.force_debug_cursor = True
with transaction.atomic():
    connection.queries_log.clear()
    note.delay("at home")
    assert len(connection.queries) == 1
    transaction.set_rollback(True)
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
    site.settings = {"RECEIVER_SHARED_OUTBOX": shared and shared == "1"}
    said = await site.run(IN_DJANGO.format(tenant=tenant.database, note=NOTE, large=LARGE))
    assert (await counts(configured), await counts(tenant)) == (in_configured, in_tenant | {"notes": 1})
    warned = [line for line in said.splitlines() if tenant.database in line and configured.database in line]
    assert len(warned) == (shared is None)
