"""A Django site with Celery's tasks and `receiver.django.embedded`."""

import json
import signal
from pathlib import Path

import pytest

from orbit.server.records.migrate import head_revision
from receiver.django.embedded import migrations
from tests.integration.receiver.django.test_site import SITE, SiteProcess
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import message

SEND = f"from {SITE}.wallets.tasks import credit; credit.delay('ada', 5)"


@pytest.fixture
def site(own_database):
    return {"SITE_DATABASE": own_database.dsn.render(), "DJANGO_SETTINGS_MODULE": f"{SITE}.with_embedded"}


async def manage(*command, variables, code=0):
    async with SiteProcess(*command, variables=variables, module="django") as process:
        ended, out = await process.ended(within_s=120)
    assert ended == code, "\n".join([out, *process.noise])
    return out if code == 0 else "\n".join(process.noise)


def test_the_newest_revision_of_orbit_has_a_migration_of_django():
    newest = max(one.stem for one in Path(migrations.__file__).parent.glob("0*.py"))
    assert newest.endswith(f"_orbit_{head_revision()}"), "without one, `migrate` would not upgrade Orbit's tables"


@pytest.mark.long
async def test_two_commands_run_its_tasks_and_its_other_commands_do_no_harm(site, own_database):
    assert "migrate" in await manage("receiver", "work", variables=site, code=1)
    await manage("migrate", "--run-syncdb", variables=site)
    await manage("shell", "-c", SEND, variables=site)
    assert "orbit" not in await manage("dumpdata", variables=site)
    await manage("flush", "--no-input", variables=site)
    await manage("makemigrations", "--check", "--dry-run", variables=site)
    async with SiteProcess("receiver", "work", variables=site, module="django") as worker:
        await worker.logged(message("working"))
        rows = await eventually(lambda: own_database.sql("SELECT name FROM shop_thing"), lambda rows: len(rows) > 1)
        worker.send(signal.SIGTERM)
        assert (await worker.ended())[0] == 0
    assert sorted(row["name"] for row in rows) == ["ada", "receipt for ada"]
    await manage("receiver", "status", variables=site)
    listed = await manage("orbit", "task", "list", "--state", "SUCCEEDED", "--json", variables=site)
    assert f"{SITE}.wallets.tasks.credit" in {json.loads(line)["handler"] for line in listed.splitlines()}


@pytest.mark.long
async def test_its_tests_get_no_tables_of_orbit(site, own_database):
    await manage("test", "--keepdb", f"{SITE}.shop.checks", "-k", "belongs_to_the_atomic", variables=site)
    tables = await own_database.sql(
        "SELECT table_name AS name FROM information_schema.tables WHERE table_schema = %s",
        f"test_{own_database.dsn.database}",
    )
    await own_database.sql(f"DROP DATABASE test_{own_database.dsn.database}")
    assert [("receiver" in row["name"], "orbit" in row["name"]) for row in tables].count((True, False)) >= 6
    assert not [row for row in tables if "orbit" in row["name"]]


@pytest.mark.long
async def test_with_orbit_url_neither_migrate_nor_work_chooses(site, own_database):
    both = site | {"ORBIT_URL": "http://127.0.0.1:1"}
    assert "ORBIT_URL" in await manage("migrate", variables=both, code=1)
    assert "ORBIT_URL" in await manage("receiver", "work", variables=both, code=2)
    assert await own_database.sql("SHOW TABLES LIKE 'orbit%%'") == []
