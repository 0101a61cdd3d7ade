"""An embedded Orbit's schema: a guest in an application's database, whose dump always loads."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest

from orbit.protocol.http.tasks import EventType
from orbit.sdk import OrbitClient
from orbit.server.records import fence
from orbit.server.records.layout import PREFIX
from orbit.server.records.migrate import MigrationError, head_revision, migrate
from tests.support.database.admin import sql
from tests.support.platform.clients import cancelled, saved, states, subscribe, task
from tests.support.platform.embedded_schema import ORBIT_ADMIN, client, embedded, own_database
from tests.support.platform.layout import separate_only
from tests.support.platform.nodes import NodeProcess
from tests.support.platform.shapes import ask, shape
from tests.support.sdk.runners import counted, quick, running

pytestmark = [separate_only, pytest.mark.older_mysql]

OWN_TABLES = ("tasks", "events", "schedules", "alembic_version")
DERIVED = {"start_before", "key_turn", "in_window", "phase"}
INTERRUPTED = """
import os
from orbit.server.records.migrate import migrate
from tests.support.platform.embedded_schema import interrupt_everywhere
print(interrupt_everywhere(lambda: migrate(os.environ["ORBIT_MYSQL_DSN"])))
"""


@pytest.fixture
def shop(mysql):
    """The database of an application that has some of the names of a separate Orbit's tables."""
    with own_database(mysql) as dsn:
        ask(mysql, dsn, "ALTER DATABASE CHARACTER SET latin1")
        for name in OWN_TABLES:
            ask(mysql, dsn, f"CREATE TABLE {name} (version_num VARCHAR(32) PRIMARY KEY) SELECT 'mine' AS version_num")
        yield dsn


def assert_installed(mysql, dsn, separate_dsn):
    """The schema is a separate Orbit's, but for the prefix and the derived columns, and the application's is intact."""
    found, wanted = shape(mysql, dsn), shape(mysql, separate_dsn)
    assert not [row for row in found["columns"] if row[8]], "no column is generated"
    assert len([row for row in found["constraints"] if row[2] == "CHECK"]) == len(DERIVED)
    for schema in (found, wanted):
        schema["columns"] = [row[:5] + row[6:7] if row[2] in DERIVED else row for row in schema["columns"]]
        schema["constraints"] = [row for row in schema["constraints"] if row[2] != "CHECK"]
    others = {*OWN_TABLES, fence.FIRST, fence.LAST, "orbit_alembic_version"}
    for what, rows in wanted.items():
        assert [row for row in found[what] if row[0] not in others] == [(PREFIX + one, *rest) for one, *rest in rows]
    assert ask(mysql, dsn, "SELECT * FROM orbit_alembic_version") == [(head_revision(),)]
    assert len(ask(mysql, dsn, fence.READ.text)) == 1
    for name in OWN_TABLES:
        assert ask(mysql, dsn, f"SELECT * FROM {name}") == [("mine",)]


def test_it_is_installed_beside_the_tables_of_the_application(mysql, shop, platform_dsn):
    embedded(shop, *ORBIT_ADMIN, "migrate")

    assert_installed(mysql, shop, platform_dsn)


@pytest.mark.long
def test_an_installation_can_be_interrupted_after_each_statement(mysql, shop, platform_dsn):
    assert int(embedded(shop, "-c", INTERRUPTED).stdout) > 40

    assert_installed(mysql, shop, platform_dsn)


@pytest.mark.long
def test_several_installations_at_once_all_end_well(mysql, shop, platform_dsn):
    with ThreadPoolExecutor(3) as threads:
        list(threads.map(lambda _: embedded(shop, *ORBIT_ADMIN, "migrate"), range(3)))

    assert_installed(mysql, shop, platform_dsn)


@pytest.mark.long
def test_a_table_of_the_application_is_not_taken_over(mysql, shop):
    ask(mysql, shop, "CREATE TABLE orbit_events (id INT PRIMARY KEY)")
    before = shape(mysql, shop)

    assert "orbit_events" in embedded(shop, *ORBIT_ADMIN, "migrate", code=1).stderr

    assert shape(mysql, shop) == before


@pytest.mark.long
def test_the_migration_of_a_separate_orbit_leaves_an_embedded_one_alone(mysql):
    with own_database(mysql) as dsn:
        embedded(dsn, *ORBIT_ADMIN, "migrate")
        before = shape(mysql, dsn)

        with pytest.raises(MigrationError, match="orbit-admin adopt"):
            migrate(dsn)

        assert shape(mysql, dsn) == before


@pytest.mark.long
async def test_a_node_goes_on_from_a_dump_by_mariadb(mysql, shop, tmp_path, monkeypatch):
    def install():
        embedded(shop, *ORBIT_ADMIN, "migrate")
        names = (f"--{one}=shop" for one in ("application", "namespace", "environment", "queue"))
        made = embedded(shop, *ORBIT_ADMIN, "bootstrap", *names, "--worker-access", "--event-access", "--output=-")
        return saved(tmp_path / "credentials.json", json.loads(made.stdout))

    credentials, runner, ran = await asyncio.to_thread(install), quick(), []
    monkeypatch.setenv("ORBIT_TABLES", "embedded")

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def work(_payload, context):
        ran.append(context.task_id)
        return {}

    async with NodeProcess(shop) as node, OrbitClient(node.base_url, credentials) as orbit:
        subscription = await subscribe(orbit, event_types=[EventType.CANCELLED, EventType.SUCCEEDED])
        await cancelled(orbit)
        waiting = [await orbit.submit_task(f"key-{one}", task(orbit, concurrency_key="order-1")) for one in range(2)]
        waiting.append(await orbit.submit_task("no-key", task(orbit)))
    dump = await asyncio.to_thread(client, "mariadb-dump", shop, "--single-transaction", "--no-tablespaces")
    await sql(shop, "DELETE FROM orbit_tasks")

    await asyncio.to_thread(client, "mariadb", shop, given=dump)

    for forgetful in ("UPDATE orbit_tasks SET state = 'FAILED'", "UPDATE orbit_deliveries SET state = 'LEASED'"):
        with pytest.raises(pymysql.MySQLError, match="_is_default"):
            await sql(shop, forgetful)
    async with NodeProcess(shop) as node, OrbitClient(node.base_url, credentials) as orbit:
        async with running(runner, orbit, alone=False):
            await counted(runner, lambda counts: counts.confirmed == len(waiting))
        assert await states(orbit, subscription) == [("PENDING", 0)] * 4
    assert sorted(ran) == sorted(one.task.task_id for one in waiting)
