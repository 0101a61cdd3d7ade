"""Removal from the tables that the application writes: it never waits for a lock, and its transactions are small."""

from datetime import timedelta

import pytest

from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient
from receiver.core.config.retention import Retention
from receiver.core.restore.fence import Fence
from receiver.core.retention.removal import BATCH_BYTES
from receiver.core.retention.retention import RetentionJob
from receiver.core.settings import load_consume_settings
from receiver.core.setup.subscribe import with_subscription
from tests.support.database import admin
from tests.support.database.binlog import transaction_sizes
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import receiver_variables

OLD = "UTC_TIMESTAMP(6) - INTERVAL 100 DAY"
ROWS = {
    "outbox": (
        "(%(name)s, '', 'h', REPEAT('x', %(size)s), %(size)s, '', NULL, 'discarded', NULL, NULL, NULL, {0}, {0}, NULL)"
    ),
    "bodies": "(%(name)s, 0, %(name)s, '', REPEAT('x', %(size)s), {0})",
    "revocations": "('id', %(name)s, '', NULL, {0})",
    "control": "(%(name)s, '', '', '', REPEAT('x', %(size)s), {0}, {0})",
}
NAMES = {"outbox": "operation_key", "bodies": "sha256", "revocations": "target", "control": "slot"}
INDEXES = {"outbox": "by_state", "bodies": "by_time", "revocations": "by_time", "control": "by_expiry"}
KEYS = {"outbox": "queue_id = ''", "bodies": "part = 0", "revocations": "kind = 'id' AND queue_id = ''", "control": "1"}


@pytest.fixture(params=["retention", pytest.param("prune", marks=pytest.mark.long)])
async def remove(request, tmp_path, node, credentials, receiver):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)
    assert (await ran.one("init", "--subscribe", variables=variables)).code == 0

    async def prune():
        answer = await ran.one("prune", "--older-than", "2d", variables=variables)
        assert answer.code == 0, answer

    async def retention():
        settings = await with_subscription(load_consume_settings(variables))
        async with OrbitClient.from_environment(variables) as client, LanePool(settings.dsn, 4, name="test") as lanes:
            days = Retention(finished=timedelta(days=2), failed=timedelta(days=2))
            await RetentionJob(client, lanes, settings, Fence(settings.scope).check).run_once(days)

    return {"prune": prune, "retention": retention}[request.param]


async def add_rows(receiver, names, size=1):
    for table, row in ROWS.items():
        for name in names:
            values = row.format(OLD) % {"name": f"'{name}'", "size": size}
            await receiver.sql(f"INSERT INTO receiver_{table} VALUES {values}")


async def left(receiver):
    return {
        table: {row["name"] for row in await receiver.sql(f"SELECT {column} AS name FROM receiver_{table}")}
        for table, column in NAMES.items()
    }


async def test_locked_rows_are_left_for_the_next_pass(remove, receiver):
    await add_rows(receiver, "abcd")
    async with admin.session(receiver.dsns.admin) as application:
        await application.sql("SET SESSION transaction_isolation = 'REPEATABLE-READ'")
        await application.sql("BEGIN")
        for table, column in NAMES.items():
            # Of the oldest row only its entry in the index, of another only the row, and a gap between two others.
            await application.sql(f"SELECT 1 FROM receiver_{table} FORCE INDEX ({INDEXES[table]}) LIMIT 1 FOR SHARE")
            for name in ("c", "cc"):
                await application.sql(
                    f"SELECT 1 FROM receiver_{table} WHERE {column} = '{name}' AND {KEYS[table]} FOR UPDATE"
                )
        await remove()
        assert await left(receiver) == {table: {"a", "c"} for table in ROWS}
    await remove()
    assert await left(receiver) == {table: set() for table in ROWS}


async def test_large_rows_go_in_small_transactions(remove, receiver):
    await add_rows(receiver, "abcd", size=400_000)
    for part in range(1, 5):
        await receiver.sql(f"INSERT INTO receiver_bodies VALUES ('a', {part}, 'a', '', REPEAT('x', 400000), {OLD})")
    async with transaction_sizes(receiver.dsns.admin) as sizes:
        await remove()
    assert await left(receiver) == {table: set() for table in ROWS}
    assert sum(sizes) > 16 * 400_000
    assert max(sizes) < BATCH_BYTES
