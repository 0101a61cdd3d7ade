"""Migrations: what they add up to, that a run may be repeated wherever it stopped, and who may run at once."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from alembic.script import ScriptDirectory
from sqlalchemy import Engine, event
from sqlalchemy.schema import CreateIndex, CreateTable

from orbit.mysql.pool import LanePool
from orbit.mysql.statement import DIALECT
from orbit.protocol.version import VERSION
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records.migrate import (
    MigrationError,
    UnknownSchema,
    alembic_config,
    check_schema,
    head_revision,
    is_compatible,
    lock_name,
    migrate,
)
from orbit.server.records.tables import metadata
from tests.compat.releases import NEWEST, RELEASES
from tests.support.database import admin
from tests.support.database.lanes import closing
from tests.support.platform.databases import fresh_platform
from tests.support.platform.layout import separate_only
from tests.support.platform.shapes import SHAPE, ask, shape

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

pytestmark = [separate_only, pytest.mark.lowest, pytest.mark.older_mysql]


@contextmanager
def database(mysql: MySQLServer) -> Iterator[DSN]:
    """An empty database and the account that the platform has."""
    made = mysql.create_database("schema")
    yield mysql.create_account(made, PLATFORM_PRIVILEGES)
    mysql.drop_database(made)


@pytest.fixture
def empty_dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """An empty database and the account that the platform has."""
    with database(mysql) as dsn:
        yield dsn


@pytest.fixture
def migrated_dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """A platform database whose schema the test may change."""
    with fresh_platform(mysql) as dsn:
        yield dsn


@cache
def revisions() -> list[str]:
    """All revisions, first to last."""
    scripts = ScriptDirectory.from_config(alembic_config())
    return [script.revision for script in reversed(list(scripts.walk_revisions()))]


def test_the_migrations_add_up_to_the_tables_that_queries_are_made_from(mysql: MySQLServer, empty_dsn: DSN) -> None:
    migrate(empty_dsn)
    with database(mysql) as drawn:
        for table in metadata.sorted_tables:
            ask(mysql, drawn, str(CreateTable(table).compile(dialect=DIALECT)))
            for index in table.indexes:
                ask(mysql, drawn, str(CreateIndex(index).compile(dialect=DIALECT)))

        found, wanted = shape(mysql, empty_dsn), shape(mysql, drawn)

    assert len(wanted["tables"]) == len(metadata.tables)
    for what, rows in wanted.items():
        assert found[what] == rows, what
    assert {kind for _, _, kind in found["constraints"]} == {"PRIMARY KEY", "UNIQUE"}, "there are no foreign keys"


def test_the_names_of_the_files_lead_to_the_same_head_as_alembic() -> None:
    assert head_revision() == revisions()[-1]


def test_every_revision_is_one_statement_or_repeats_an_earlier_revision() -> None:
    scripts = ScriptDirectory.from_config(alembic_config())
    for script in scripts.walk_revisions():
        source = Path(script.path).read_text()
        assert source.count("op.") + source.count(".upgrade()") == 1, script.path
        assert ";" not in source, script.path


@pytest.mark.long
def test_a_run_that_stopped_between_statement_and_note_is_repeated(
    mysql: MySQLServer, empty_dsn: DSN, migrated_dsn: DSN
) -> None:
    noted = None
    for revision in revisions():
        migrate(empty_dsn, revision=revision)
        if noted is None:
            ask(mysql, empty_dsn, "DELETE FROM alembic_version")
        else:
            ask(mysql, empty_dsn, "UPDATE alembic_version SET version_num = %s", noted)

        migrate(empty_dsn, revision=revision)

        assert ask(mysql, empty_dsn, "SELECT version_num FROM alembic_version") == [(revision,)]
        noted = revision
    assert noted == head_revision()
    assert shape(mysql, empty_dsn) == shape(mysql, migrated_dsn)


def test_receipts_of_before_are_named_by_their_instances(mysql: MySQLServer, empty_dsn: DSN) -> None:
    """Also where an instance had used one message id for two attempts: both receipts stay."""
    migrate(empty_dsn, revision="0016")
    instance, message = "1" * 32, "e" * 32
    for attempt in ("a" * 32, "b" * 32):
        ask(
            mysql,
            empty_dsn,
            "INSERT INTO attempts (attempt_id, task_id, queue_id, instance_id, epoch, state, lease_secret_sha256, node,"
            " leased_at, lease_until) VALUES (%s, %s, '', %s, 1, 'ENDED', '', '', NOW(6), NOW(6))",
            *(attempt, attempt, instance),
        )
        for message_id in (message, attempt):
            ask(
                mysql,
                empty_dsn,
                "INSERT INTO worker_receipts (attempt_id, message_id, content_sha256, receipt, created_at)"
                " VALUES (%s, %s, '', '', NOW(6))",
                *(attempt, message_id),
            )

    migrate(empty_dsn)

    found = ask(mysql, empty_dsn, "SELECT message_id, instance_id, attempt_id FROM worker_receipts")
    assert len(found) == 4
    assert {(message_id, owner) for message_id, owner, attempt in found if message_id == attempt} == {
        ("a" * 32, instance),
        ("b" * 32, instance),
    }
    assert [owner for message_id, owner, _ in found if message_id == message].count(instance) == 1


def test_running_again_keeps_what_is_there(mysql: MySQLServer, migrated_dsn: DSN) -> None:
    ask(mysql, migrated_dsn, "INSERT INTO namespaces VALUES (%s, 'mine', UTC_TIMESTAMP(6))", "a" * 32)

    migrate(migrated_dsn.render())

    assert ask(mysql, migrated_dsn, "SELECT name FROM namespaces") == [("mine",)]


@pytest.mark.long
def test_two_runs_at_once_both_end_well(mysql: MySQLServer, empty_dsn: DSN) -> None:
    failures: list[BaseException] = []

    def run() -> None:
        try:
            migrate(empty_dsn)
        except BaseException as error:  # noqa: BLE001 - a thread's failure is the test's
            failures.append(error)

    threads = [threading.Thread(target=run) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)

    assert failures == []
    assert ask(mysql, empty_dsn, "SELECT version_num FROM alembic_version") == [(head_revision(),)]


@pytest.mark.long
def test_a_run_waits_for_another_one_only_so_long(mysql: MySQLServer, empty_dsn: DSN) -> None:
    with admin_cursor(mysql.admin) as cursor:
        cursor.execute("SELECT GET_LOCK(%s, 0)", (lock_name(empty_dsn),))

        with pytest.raises(MigrationError, match="another migration"):
            migrate(empty_dsn, lock_timeout_s=0)

    assert shape(mysql, empty_dsn)["tables"] == []
    migrate(empty_dsn, lock_timeout_s=10)


def test_databases_side_by_side_do_not_wait_for_each_other(mysql: MySQLServer, empty_dsn: DSN) -> None:
    with database(mysql) as other, admin_cursor(mysql.admin) as cursor:
        cursor.execute("SELECT GET_LOCK(%s, 0)", (lock_name(other),))
        migrate(empty_dsn, lock_timeout_s=0)

    assert len(shape(mysql, empty_dsn)["tables"]) == len(metadata.tables)


def test_a_schema_of_another_version_is_left_alone(mysql: MySQLServer, migrated_dsn: DSN) -> None:
    ask(mysql, migrated_dsn, "UPDATE alembic_version SET version_num = '9999'")
    migrate(migrated_dsn)
    ask(mysql, migrated_dsn, "ALTER TABLE alembic_version COMMENT 'Orbit, compatible with 9999'")

    with pytest.raises(MigrationError, match="another version"):
        migrate(migrated_dsn)

    assert ask(mysql, migrated_dsn, "SELECT version_num FROM alembic_version") == [("9999",)]


def test_a_migration_admits_the_last_release_and_no_earlier_one(mysql: MySQLServer, migrated_dsn: DSN) -> None:
    ask(mysql, migrated_dsn, "ALTER TABLE alembic_version COMMENT 'Orbit, compatible with 0028'")

    migrate(migrated_dsn)

    comment = comment_of(mysql, migrated_dsn)
    assert is_compatible(LAST_RELEASE, head_revision(), comment)
    assert not is_compatible(f"{int(LAST_RELEASE) - 1:04}", head_revision(), comment)


def test_a_refusal_says_the_number_and_neither_password_nor_text(empty_dsn: DSN) -> None:
    wrong = empty_dsn.with_account(empty_dsn.user, "my-secret")

    with pytest.raises(MigrationError) as caught:
        migrate(wrong)

    assert "1045" in str(caught.value)
    assert "my-secret" not in str(caught.value)
    assert empty_dsn.user not in str(caught.value)


async def test_a_server_serves_a_compatible_schema_and_no_other(
    mysql: MySQLServer, empty_dsn: DSN, migrated_dsn: DSN
) -> None:
    async def check(dsn: DSN) -> None:
        async with closing(LanePool(dsn, 1, name="check")) as pool:
            await check_schema(pool)

    async def refused(dsn: DSN) -> None:
        with pytest.raises(UnknownSchema, match=f"{VERSION} needs {head_revision()}"):
            await check(dsn)

    root = mysql.admin.with_database(migrated_dsn.database)
    await refused(empty_dsn)
    await check(migrated_dsn)
    await admin.sql(root, "UPDATE alembic_version SET version_num = %s", revisions()[-2])
    await refused(migrated_dsn)
    await admin.sql(root, "UPDATE alembic_version SET version_num = '9999'")
    await check(migrated_dsn)
    for comment in ("other", "Orbit, compatible with 9999"):
        await admin.sql(root, "ALTER TABLE alembic_version COMMENT %s", comment)
        await refused(migrated_dsn)


async def test_an_account_without_a_grant_on_a_new_table_is_refused(mysql, migrated_dsn):
    root, account = mysql.admin.with_database(migrated_dsn.database), f"`{migrated_dsn.user}`@`%`"
    await admin.sql(root, f"REVOKE ALL ON `{migrated_dsn.database}`.* FROM {account}")
    for (table,) in await admin.sql(root, "SHOW TABLES"):
        if not table.endswith("subscription_gaps"):
            await admin.sql(root, f"GRANT SELECT, INSERT, UPDATE, DELETE ON `{table}` TO {account}")
    async with closing(LanePool(migrated_dsn, 1, name="check")) as pool:
        with pytest.raises(UnknownSchema, match=r"no table \w*subscription_gaps\."):
            await check_schema(pool)


LAST_RELEASE = RELEASES[NEWEST].platform
HARMLESS = re.compile(r"\s*(SELECT|SHOW|DESCRIBE|CREATE TABLE|CREATE INDEX|ALTER TABLE|UPDATE|INSERT|COMMIT)\b")


def comment_of(mysql, dsn):
    ((comment,),) = ask(
        mysql,
        dsn,
        "SELECT table_comment FROM information_schema.tables"
        " WHERE table_schema = DATABASE() AND table_name = 'alembic_version'",
    )
    return comment


def harm(mysql, dsn, before, statements):
    """What has happened since the shape `before` that can harm the last release's nodes."""
    after = shape(mysql, dsn)
    found = [statement for statement in statements if not HARMLESS.match(statement)]
    tables = {row[0] for row in before["tables"]}
    for what in SHAPE:
        # Queries name their columns, so the position does not matter.
        old, new = ({row[:1] + row[2:] if what == "columns" else row for row in one[what]} for one in (before, after))
        found += [f"changed or removed: {row}" for row in old - new]
        for row in (row for row in new - old if row[0] in tables):
            if what == "constraints" or (what == "columns" and row[3:5] == ("NO", None)):
                found.append(f"can refuse the rows of the last release: {row}")
    comment = comment_of(mysql, dsn)
    return found if is_compatible(LAST_RELEASE, "9999", comment) else [*found, "not declared compatible"]


@pytest.mark.long
def test_new_revisions_suit_the_nodes_of_the_last_release(mysql, empty_dsn):
    known, statements = revisions(), []
    assert known == [f"{number + 1:04}" for number in range(len(known))], "nodes compare revisions by their numbers"
    first = known.index(LAST_RELEASE)
    migrate(empty_dsn, revision=known[first - 1])

    def note(_connection, _cursor, statement, *_):
        statements.append(statement)

    event.listen(Engine, "before_cursor_execute", note)
    try:
        for revision in known[first:]:
            before = shape(mysql, empty_dsn)
            migrate(empty_dsn, revision=revision)
            assert harm(mysql, empty_dsn, before, statements) == [], revision
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert any(statement.startswith("UPDATE alembic_version") for statement in statements)


@pytest.mark.long
def test_more_than_an_addition_is_noticed(mysql, migrated_dsn):
    for statement, harms in {
        "CREATE TABLE later (a INT PRIMARY KEY)": False,
        "ALTER TABLE later ADD b INT FIRST, ADD c INT NOT NULL DEFAULT 0, ADD INDEX by_b (b)": False,
        "ALTER TABLE later ADD d INT NOT NULL": True,
        "ALTER TABLE later ALTER c DROP DEFAULT": True,
        "ALTER TABLE later MODIFY b TINYINT": True,
        "ALTER TABLE later ADD UNIQUE (c)": True,
        "ALTER TABLE later DROP INDEX by_b": True,
        "ALTER TABLE later DROP d": True,
        "ALTER TABLE later RENAME other": True,
        "DELETE FROM tasks": True,
        "ALTER TABLE alembic_version COMMENT ''": True,
    }.items():
        before = shape(mysql, migrated_dsn)
        ask(mysql, migrated_dsn, statement)
        assert bool(harm(mysql, migrated_dsn, before, [statement])) == harms, statement
