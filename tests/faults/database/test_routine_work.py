"""Routine work on the database, under traffic: the receiver never pauses, and `status` finds nothing."""

import pytest

from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message
from tests.support.receiver.fixtures.restores import HANDLER, orders, quick_consumer, traffic
from tests.support.receiver.handlers import shop_handler

OURS = "0_receiver_fence, receiver_inbox, receiver_task_views, receiver_state, receiver_quarantine, receiver_outbox"
REBUILDS = (
    f"OPTIMIZE TABLE orders, {OURS}",
    "CREATE TABLE n LIKE orders; RENAME TABLE orders TO old, n TO orders",
    "ALTER TABLE orders ADD note TEXT; ALTER TABLE orders DROP note",
)
OTHERS = (
    f"ANALYZE TABLE orders, {OURS}",
    f"CHECK TABLE orders, {OURS}",
    f"CHECKSUM TABLE orders, {OURS}",
    "FLUSH TABLES",
    f"FLUSH TABLES orders, {OURS} WITH READ LOCK; UNLOCK TABLES",
    "LOCK TABLES orders WRITE; UNLOCK TABLES",
    "ALTER TABLE orders FORCE",
    "ALTER TABLE orders ENGINE = InnoDB, ALGORITHM = COPY",
    "ALTER TABLE 0_receiver_fence ENGINE = InnoDB, ALGORITHM = COPY",
    "ALTER TABLE receiver_inbox ENGINE = InnoDB",
    "CREATE INDEX newest ON receiver_inbox (accepted_at); DROP INDEX newest ON receiver_inbox",
    "ALTER TABLE orders ROW_FORMAT = COMPRESSED; ALTER TABLE orders ROW_FORMAT = DYNAMIC",
    "ALTER TABLE orders CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
    "ALTER TABLE orders COMMENT 'paid'",
    "ALTER TABLE orders MODIFY results BIGINT NOT NULL DEFAULT 1",
    "ALTER TABLE orders ALTER state SET DEFAULT 'NEW'; ALTER TABLE orders ALTER state DROP DEFAULT",
    "ALTER TABLE orders ADD twice BIGINT AS (results * 2) STORED",
    "ALTER TABLE orders ADD CONSTRAINT positive CHECK (results > 0); ALTER TABLE orders DROP CHECK positive",
    "CREATE INDEX by_state ON orders (state); ALTER TABLE orders ALTER INDEX by_state INVISIBLE",
    "ALTER TABLE orders PARTITION BY KEY () PARTITIONS 2; ALTER TABLE orders REMOVE PARTITIONING",
    "ANALYZE TABLE orders UPDATE HISTOGRAM ON state",
    "CREATE TRIGGER noted BEFORE INSERT ON orders FOR EACH ROW SET @n = 1; DROP TRIGGER noted",
    "CREATE OR REPLACE VIEW paid AS SELECT task_id FROM orders",
    "CREATE TABLE scratch SELECT * FROM orders; TRUNCATE scratch; DROP TABLE scratch",
    "RENAME TABLE orders TO moved, moved TO orders",
)


async def one_more_is_stored(receiver):
    count = "SELECT COUNT(*) FROM receiver_task_views"
    await eventually(lambda: receiver.sql(count), (await receiver.sql(count)).__ne__)


async def assert_undisturbed(process, variables):
    assert [line for line in process.log if line.get("paused") or line["level"] == "error"] == []
    (status,) = await ran("status", variables=variables)
    assert (status.code, status.said) == (0, [])


@pytest.mark.parametrize(
    "kinds", [pytest.param(REBUILDS, id="rebuilds"), pytest.param(OTHERS, id="others", marks=pytest.mark.long)]
)
async def test_statements_of_an_administrator(receiver, variables, results, api, kinds):
    dsn, variables = receiver.dsns.admin, variables | HANDLER | {"RECEIVER_AUTO_REPLAY": "1"}
    await receiver.sql(shop_handler.TABLE)
    async with quick_consumer(variables) as process, admin.session(dsn) as administrator:
        await process.logged(message("consuming"))
        async with traffic(api) as tasks:
            for kind in kinds:
                for statement in kind.split("; "):
                    await administrator.sql(statement)
                await one_more_is_stored(receiver)
        await results(0)
        await assert_undisturbed(process, variables)
    swapped = await receiver.sql("SELECT task_id, results FROM old") if kinds is REBUILDS else []
    assert sorted([*(await orders(dsn)).items(), *(tuple(row.values()) for row in swapped)]) == [
        (task, 1) for task in sorted(tasks)
    ]


@pytest.mark.long
async def test_migrations_that_django_has_generated(receiver, variables, results, api):
    site = "tests.support.django_site"
    database = {"SITE_DATABASE": receiver.dsns.admin.render(), "DJANGO_SETTINGS_MODULE": f"{site}.settings"}
    variables = variables | database | {"RECEIVER_HANDLER": f"{site}.shop.results:on_result"}
    async with ReceiverProcess("migrate", "--run-syncdb", variables=database, module=f"{site}.manage") as creating:
        assert (await creating.ended())[0] == 0, creating.noise
    async with quick_consumer(variables) as process:
        await process.logged(message("consuming"))
        async with traffic(api) as tasks, ReceiverProcess(variables=database, module=f"{site}.routine") as migrating:
            code, applied = await migrating.ended(within_s=180)
        assert (code, len(applied.splitlines())) == (0, 18), migrating.noise
        await results(0)
        await assert_undisturbed(process, variables)
    assert await orders(receiver.dsns.admin) == dict.fromkeys(tasks, 1)
    assert sorted(row["task_id"] for row in await receiver.sql("SELECT task_id FROM bookings")) == sorted(tasks)
