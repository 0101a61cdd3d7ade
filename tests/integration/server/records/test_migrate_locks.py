"""A migration meets somebody's open transaction, while a node takes submissions."""

import asyncio

import pytest

from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records.layout import VERSION_TABLE
from orbit.server.records.migrate import MigrationError, head_revision, migrate
from orbit.server.records.tables import subscriptions
from tests.support.database import admin

WAITING = """
    SELECT 1 FROM information_schema.processlist
     WHERE db = DATABASE() AND LEFT(info, 12) = 'CREATE INDEX' AND state = 'Waiting for table metadata lock'
"""
WAIT_S = 60


@pytest.fixture
async def root(mysql, platform_dsn, node):
    """The node's database, without the index of revision 0048."""
    dsn = mysql.admin.with_database(platform_dsn.database)
    await admin.sql(dsn, f"DROP INDEX ix_subscriptions_open ON {subscriptions}")
    await admin.sql(dsn, f"UPDATE {VERSION_TABLE} SET version_num = '0047'")
    yield dsn
    await asyncio.to_thread(migrate, dsn)


@pytest.fixture
def reader(root):
    """A cursor whose open transaction has read `subscriptions`."""
    with admin_cursor(root) as cursor:
        cursor.execute("BEGIN")
        cursor.execute(f"SELECT COUNT(*) FROM {subscriptions}")
        yield cursor


@pytest.mark.long
async def test_submissions_go_on_while_a_migration_waits_for_a_transaction(api, root, reader):
    await api.subscribe()
    warnings = []
    migration = asyncio.create_task(asyncio.to_thread(migrate, root, warn=warnings.append))
    async with asyncio.timeout(WAIT_S):
        for _ in range(2):
            while not await admin.sql(root, WAITING):
                assert not migration.done()
            assert (await api.submit()).status_code == 201
        assert not migration.done()
        await asyncio.to_thread(reader.execute, "COMMIT")
        await migration

    (warning,) = warnings
    assert subscriptions.name in warning
    assert await admin.sql(root, f"SELECT version_num FROM {VERSION_TABLE}") == [(head_revision(),)]


async def test_a_migration_that_gives_up_says_how_to_find_the_transaction(root, reader, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("orbit.server.records.migrate.LOCK_TRIES", 1)
        with pytest.raises(MigrationError, match=f"the table {subscriptions} ") as caught:
            await asyncio.to_thread(migrate, root)

    advised = str(caught.value).rpartition(": ")[2]
    assert (root.database, reader.connection.thread_id()) in await admin.sql(root, advised)
