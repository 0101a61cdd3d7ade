"""What only holds for the platform on seekdb. `nox -s oceanbase` runs this file last."""

import asyncio
import re
import shutil
from datetime import datetime

import pytest
from sqlalchemy import Engine, UniqueConstraint, event

from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records import migrate as migrating
from orbit.server.records.celery import WITHOUT_INDEX
from orbit.server.records.tables import metadata
from tests.support.chaos.faults import CATALOGUE
from tests.support.chaos.look import open_transactions
from tests.support.chaos.run import chaos
from tests.support.chaos.schedule import EVERY_S, FIRST_S
from tests.support.database.dump import restore
from tests.support.database.oceanbase import SENT
from tests.support.database.seekdb import alone, seekdb
from tests.support.platform.embedded_schema import ORBIT_ADMIN, embedded, own_database
from tests.support.processes.waiting import eventually

pytestmark = pytest.mark.oceanbase

SPREAD = {
    "tasks",
    "operations",
    "events",
    "deliveries",
    "attempts",
    "evidence",
    "worker_receipts",
    "concurrency_permits",
}
LATER = """
from alembic import op
from orbit.server.records.migrations.present import collation
revision, down_revision = "9999", "{head}"
def upgrade():
    op.execute(f"ALTER TABLE tasks ADD COLUMN later VARCHAR(8) COLLATE {{collation('ascii_bin')}}")
"""


def rows(dsn, columns, table, rest=""):
    with admin_cursor(dsn) as cursor:
        cursor.execute(f"SELECT {columns} FROM information_schema.{table} WHERE table_schema = DATABASE() {rest}")
        return {row for row in cursor.fetchall() if row[0] != "alembic_version"}


def test_an_embedded_orbit_is_refused_before_any_table_is_created(mysql):
    with own_database(mysql) as dsn:
        assert "run a separate Orbit" in embedded(dsn, *ORBIT_ADMIN, "migrate", code=1).stderr
        assert rows(dsn, "table_name", "tables") == set()


def test_an_interrupted_installation_ends_with_the_tables_of_the_queries_and_takes_later_revisions(
    mysql, tmp_path, monkeypatch
):
    dsn = mysql.create_account(mysql.create_database("platform"), PLATFORM_PRIVILEGES)
    for words in ("EXISTS events", "INSERT INTO alembic_version"):

        def interrupt(_connection, _cursor, statement, *_, words=words):
            if words in statement:
                raise ZeroDivisionError

        event.listen(Engine, "before_cursor_execute", interrupt)
        try:
            with pytest.raises(ZeroDivisionError):
                migrating.migrate(dsn)
        finally:
            event.remove(Engine, "before_cursor_execute", interrupt)
    migrating.migrate(dsn)

    tables = metadata.tables.values()
    assert rows(dsn, "table_name, column_name, is_nullable = 'YES'", "columns") == {
        (table.name, one.name, one.nullable) for table in tables for one in table.c
    }
    keys = [(table, one) for table in tables for one in (table.primary_key, *table.indexes)]
    keys += [(table, one) for table in tables for one in table.constraints if isinstance(one, UniqueConstraint)]
    listed = "table_name, GROUP_CONCAT(column_name ORDER BY seq_in_index), MAX(non_unique)"
    functional = ("ix_tasks_label_id", "ix_subscriptions_open")
    assert rows(dsn, "table_name", "statistics", f"AND index_name IN {functional}") == {("tasks",), ("subscriptions",)}
    assert rows(dsn, listed, "statistics", f"AND index_name NOT IN {functional} GROUP BY table_name, index_name") == {
        (table.name, ",".join(one.columns.keys()), one in table.indexes)
        for table, one in keys
        if one.name not in functional
    }
    assert rows(dsn, "table_name", "partitions", "AND partition_name = 'p15'") == {(one,) for one in SPREAD}

    config = migrating.alembic_config()
    shutil.copytree(config.get_main_option("script_location"), folder := tmp_path / "migrations")
    (folder / "versions/r9999_later.py").write_text(LATER.format(head=migrating.head_revision()))
    config.set_main_option("script_location", str(folder))
    monkeypatch.setattr(migrating, "alembic_config", lambda: config)
    monkeypatch.setattr(migrating, "head_revision", lambda: "9999")
    migrating.migrate(dsn)
    assert rows(dsn, "table_name", "columns", "AND column_name = 'later'") == {("tasks",)}


@pytest.fixture
def grown(mysql):
    """A platform with many rows and fresh statistics. A small table is rightly read whole for a join."""
    migrating.migrate(dsn := mysql.create_account(mysql.create_database("platform"), PLATFORM_PRIVILEGES))
    values = {str: "n", bytes: "n", int: "n % 100", bool: "0", datetime: "NOW() - INTERVAL n SECOND"}
    with admin_cursor(mysql.admin) as cursor:
        cursor.execute(f"USE {dsn.database}")
        cursor.execute("SET ob_query_timeout = 200000000")
        for table in (metadata.tables[name] for name in SPREAD):
            columns = [one for one in table.c if one.computed is None and one is not table.autoincrement_column]
            cursor.execute(
                f"INSERT INTO {table.name} ({', '.join(one.name for one in columns)})"
                f" SELECT {', '.join(values[one.type.python_type] for one in columns)}"
                " FROM (SELECT ROW_NUMBER() OVER () AS n FROM TABLE(GENERATOR(20000))) AS numbers"
            )
            cursor.execute(f"ANALYZE TABLE {table.name}")
    return dsn


def test_no_statement_of_the_earlier_tests_reads_a_whole_table_that_grows(grown):
    of_platform = [sql for sql in SENT.values() if re.search(rf"\b(FROM|JOIN|UPDATE) ({'|'.join(SPREAD)})\b", sql)]
    # The search for Celery's id does scan, but only the end of the primary key.
    of_platform = [sql for sql in of_platform if f"ORDER BY task_id DESC LIMIT {WITHOUT_INDEX})" not in sql]
    assert len(of_platform) > 60
    scans = {}
    with admin_cursor(grown) as cursor:
        cursor.execute("SET sql_mode = CONCAT(@@sql_mode, ',NO_BACKSLASH_ESCAPES')")
        for sql in of_platform:
            cursor.execute(f"EXPLAIN BASIC {sql}")
            plan = "\n".join(line for (line,) in cursor.fetchall()).partition("Outputs")[0]
            aliases = {*SPREAD, *re.findall(rf"\b(?:{'|'.join(SPREAD)}) AS (\w+)", sql)}
            if aliases.intersection(re.findall(r"FULL SCAN *\|(\w+)", plan)):
                scans[" ".join(sql.split())] = plan
    assert not scans, "\n".join(f"{sql}\n{plan}" for sql, plan in scans.items())


def restore_alone(dsn, tables):
    """Let all tables go back at once, as a failover does. seekdb ignores the LOCK TABLES that does this in MySQL."""

    async def transactions():
        return await asyncio.to_thread(open_transactions, direct)

    with alone(dsn) as direct:
        asyncio.run(eventually(transactions, lambda found: not found))
        return restore(direct, tables)


@pytest.mark.timeout(900)
async def test_whatever_fails_with_two_nodes_each_row_is_there_once(pytestconfig, tmp_path, monkeypatch):
    # A queue's transactions take turns, and through the fault proxies each is slow. The usual load would never drain.
    monkeypatch.setattr("tests.support.chaos.run.PAUSE_S", 1.0)
    monkeypatch.setattr("tests.support.chaos.faults.restore", restore_alone)
    seconds = FIRST_S + EVERY_S * len(CATALOGUE)
    run = await chaos(1, seconds, tmp_path, print, least_tasks=50, server=lambda: seekdb(pytestconfig.option.seekdb))
    print(run.summary())
    # Only a lock opens a transaction there, so the proxy cannot count the statements of one.
    assert not [one for one in run.violations.pop("only_whole_transactions_are_committed", ()) if "failed" in one]
    assert run.violations == {}
    assert run.fired == len(run.planned) == len(CATALOGUE)
    assert len(run.history.final.bookings) >= len(run.tasks) >= 50
