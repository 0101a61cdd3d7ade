"""`orbit-admin adopt` turns a complete copy of an embedded Orbit into a separate one, and touches nothing else."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from orbit.sandbox.mysql.server import admin_cursor
from orbit.server.records import fence
from orbit.server.records.adopt import adopt
from orbit.server.records.layout import PREFIX
from orbit.server.records.tables import metadata
from orbit.server.run.admin import main
from tests.support.database.dump import dump
from tests.support.platform.databases import statements_of
from tests.support.platform.embedded_schema import ORBIT_ADMIN, embedded, interrupt_everywhere, own_database
from tests.support.platform.layout import separate_only
from tests.support.platform.shapes import ask, shape

pytestmark = [separate_only, pytest.mark.long, pytest.mark.older_mysql]

FILL = """
import asyncio, os
from orbit.mysql.dsn import DSN
from orbit.protocol.http.tasks import EventType
from orbit.protocol.json.values import new_id
from tests.support.platform.nodes import Api, fresh_credentials, running_node

async def fill(dsn):
    async with running_node(dsn) as node, Api(node.base_url, await fresh_credentials(dsn)) as api:
        (await api.subscribe(event_types=[EventType.SUBMITTED.value])).raise_for_status()
        for given in ({}, {"concurrency_key": "order-1"}, {"concurrency_key": "k", "delay_ms": 3_600_000}):
            (await api.submit(**given)).raise_for_status()

asyncio.run(fill(DSN.parse(os.environ["ORBIT_MYSQL_DSN"])))
"""
VERSION = (
    "SELECT version_num, table_comment FROM alembic_version, information_schema.tables"
    " WHERE table_schema = DATABASE() AND table_name = 'alembic_version'"
)


@pytest.fixture(scope="module")
def statements(mysql):
    """Those that create an embedded Orbit with some waiting tasks and deliveries."""
    with own_database(mysql) as dsn:
        embedded(dsn, *ORBIT_ADMIN, "migrate")
        embedded(dsn, "-c", FILL)
        with admin_cursor(dsn) as cursor:
            return list(statements_of(cursor))


@pytest.fixture
def copy(mysql, statements):
    with own_database(mysql) as dsn:
        with admin_cursor(dsn) as cursor:
            for statement in statements:
                cursor.execute(statement)
        yield dsn


def run_adopt(dsn):
    return CliRunner().invoke(main, ["adopt"], env={"ORBIT_MYSQL_DSN": dsn.render()})


@pytest.mark.parametrize("interrupted", [False, True])
def test_a_copy_gets_the_schema_of_a_separate_orbit_and_keeps_its_rows(mysql, copy, platform_dsn, interrupted):
    before = dump(copy)
    assert len(before["orbit_tasks"]) == len(before["orbit_deliveries"]) == 3
    if interrupted:
        assert interrupt_everywhere(lambda: adopt(copy)) == 5

    for _ in range(2):
        ended = run_adopt(copy)
        assert (ended.exit_code, ended.stdout) == (0, "orbit_schema_adopted=true\n")

    assert shape(mysql, copy) == shape(mysql, platform_dsn)
    assert ask(mysql, copy, VERSION) == ask(mysql, platform_dsn, VERSION)
    after = dump(copy)
    assert {name: after[name] for name in metadata.tables} == {name: before[PREFIX + name] for name in metadata.tables}


def test_the_embedded_credential_is_revoked(mysql, copy):
    ask(mysql, copy, "UPDATE orbit_credentials SET token_sha256 = REPEAT('0', 64)")

    adopt(copy)

    assert ask(mysql, copy, "SELECT revoked_at <= UTC_TIMESTAMP(6) FROM credentials") == [(1,)]


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ("CREATE TABLE receiver_inbox (id INT PRIMARY KEY)", "receiver_inbox"),
        ("DROP TABLE orbit_alembic_version", "orbit_alembic_version"),
        ("DROP TABLE orbit_schedules", "orbit_schedules"),
        (f"DROP TABLE {fence.FIRST}, {fence.LAST}", fence.LAST),
        (f"DELETE FROM {fence.LAST}", "not loaded completely"),
        ("UPDATE orbit_alembic_version SET version_num = '9999'", "9999"),
    ],
)
def test_anything_but_a_complete_copy_stays_as_it_is(mysql, copy, change, named):
    ask(mysql, copy, change)
    before = shape(mysql, copy), dump(copy)

    ended = run_adopt(copy)

    assert ended.exit_code == 1
    assert named in ended.stderr
    assert (shape(mysql, copy), dump(copy)) == before


def test_an_account_without_drop_is_told_so_and_the_next_run_goes_on(mysql, copy, platform_dsn):
    ask(mysql, copy, f"REVOKE DROP ON {copy.database}.* FROM {copy.user}")
    refused = run_adopt(copy)
    assert refused.exit_code == 1
    assert "DROP" in refused.stderr

    ask(mysql, copy, f"GRANT DROP ON {copy.database}.* TO {copy.user}")
    adopt(copy)

    assert shape(mysql, copy) == shape(mysql, platform_dsn)


def test_it_is_refused_with_the_embedded_layout(copy):
    assert "ORBIT_TABLES" in embedded(copy, *ORBIT_ADMIN, "adopt", code=1).stderr
