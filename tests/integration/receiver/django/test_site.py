"""A Django site with `receiver.django`, in processes of its own.

noxfile.py sets SITE_PYTHON and SITE_DRIVER, to run the site with other versions and with mysqlclient.
"""

import asyncio
import os
import signal
import sys

import pytest

from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES
from orbit.sdk import OrbitClient
from receiver.core.records.migrate import migrate
from tests.support.database.admin import disconnect, named_rows
from tests.support.database.copies import install_or_copy
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)

pytestmark = pytest.mark.django_site

SITE = "tests.support.django_site"
PYTHON = os.environ.get("SITE_PYTHON", sys.executable)


class SiteProcess(ReceiverProcess):
    def __init__(self, *command, variables, module=f"{SITE}.manage"):
        super().__init__(*command, variables=variables, module=module)
        self._command = (PYTHON, *self._command[1:])


async def manage(*command, variables):
    async with SiteProcess(*command, variables=variables) as process:
        code, out = await process.ended(within_s=120)
    assert code == 0, "\n".join([out, *process.noise])
    return "\n".join([out, *process.noise])


@pytest.fixture
def dsn(mysql):
    """An empty database, with an account like that of the sandbox."""
    database = mysql.create_database("site")
    privileges = (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES, "DELETE", "ALTER", "INDEX", "DROP", "REFERENCES")
    yield mysql.create_account(database, privileges, for_tests=True)
    mysql.drop_database(database)


@pytest.fixture
def site(dsn):
    return {"SITE_DATABASE": dsn.render(), "SITE_DRIVER": os.environ.get("SITE_DRIVER", "PyMySQL")}


@pytest.fixture
async def variables(site, dsn, tmp_path, node, credentials, api):
    """Those of a migrated site with a subscription. Only Django's settings name the database."""
    await install_or_copy(SITE, dsn, lambda: manage("migrate", "--run-syncdb", variables=site))
    await named_rows(dsn, "INSERT INTO orders VALUES ('all', '', 0)")
    made = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=dsn, subscription_id=await subscribe(api)
    )
    del made["ORBIT_RECEIVER_DSN"]
    return made | site


async def test_the_sites_own_tests_pass(site):
    assert "Ran 23 tests" in await manage("test", f"{SITE}.shop.checks", variables=site)
    assert "consume" in await manage("help", "receiver", variables=site)


async def test_a_site_tests_its_tasks_without_orbit(site):
    assert "Ran 6 tests" in await manage("test", f"{SITE}.jobs.checks", f"--settings={SITE}.with_app", variables=site)


@pytest.mark.long
@pytest.mark.skipif(sys.executable != PYTHON, reason="the other environments have no Celery")
async def test_a_site_tests_its_celery_tasks(site):
    said = await manage("test", f"{SITE}.wallets.checks", f"--settings={SITE}.with_celery", variables=site)
    assert "Ran 10 tests" in said


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        ("work", "--processes", f"--settings={SITE}.with_app"),
        pytest.param(("work", f"--settings={SITE}.with_app"), marks=pytest.mark.long),
        pytest.param(("worker", f"{SITE}.jobs.tasks:runner"), marks=pytest.mark.long),
        pytest.param(("worker", "receiver.django:app"), marks=pytest.mark.long),
    ],
    ids=["processes", "threads", "a plain runner", "the app as a runner"],
)
async def test_tasks_succeed_after_mysql_has_closed_their_connections(dsn, variables, command):
    del variables["ORBIT_SUBSCRIPTION_ID"]
    if command[0] == "work":
        await manage("receiver", "init", "--subscribe", variables=variables)
        worker = SiteProcess("receiver", *command, variables=variables)
    else:
        variables["DJANGO_SETTINGS_MODULE"] = f"{SITE}.with_app"
        worker = SiteProcess(*command, variables=variables, module="tests.support.django_site.orbit_command")

    async def states():
        handles = [await client.submit(name, None) for name in ("jobs.count", "jobs.acount") * 4]
        return {(await one.wait(30)).state for one in handles}

    async with worker, OrbitClient.from_environment(variables) as client:
        assert await states() == {"SUCCEEDED"}
        others = "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID <> CONNECTION_ID()"
        assert await named_rows(dsn, others), "no connection has stayed open, so none can be stale"
        await disconnect(dsn, dsn.user)
        assert await states() == {"SUCCEEDED"}


@pytest.mark.long
async def test_with_debug_the_log_has_tracebacks_and_other_commands_find_the_app(dsn, variables):
    del variables["ORBIT_SUBSCRIPTION_ID"]
    settings = f"--settings={SITE}.with_app"
    await manage("receiver", "init", "--subscribe", variables=variables)
    async with (
        SiteProcess("receiver", "work", settings, variables=variables | {"SITE_DEBUG": "1"}) as process,
        OrbitClient.from_environment(variables) as client,
    ):
        await client.submit("jobs.broken", None)
        await process.logged(outcome("applied"))
    assert "the text of the error" in str(process.log) + str(process.noise)
    for table in ("receiver_inbox", "receiver_task_views", "shop_thing"):
        await named_rows(dsn, f"DELETE FROM {table}")
    await named_rows(dsn, "RENAME TABLE shop_thing TO away")
    with pytest.raises(AssertionError, match="refused=1"):
        await manage("receiver", "replay", "--all", settings, variables=variables)
    await named_rows(dsn, "RENAME TABLE away TO shop_thing")
    assert "applied" in await manage("receiver", "quarantine", "retry", "--all", settings, variables=variables)
    assert await named_rows(dsn, "SELECT name FROM shop_thing") == [{"name": "NEEDS_REVIEW"}]
    for table in ("receiver_inbox", "receiver_task_views", "shop_thing"):
        await named_rows(dsn, f"DELETE FROM {table}")
    assert "applied=1" in await manage("receiver", "replay", "--all", settings, variables=variables)
    assert await named_rows(dsn, "SELECT name FROM shop_thing") == [{"name": "NEEDS_REVIEW"}]


@pytest.mark.long
async def test_advice_has_the_form_in_which_the_command_was_typed(variables):
    assert "manage.py receiver consume" in await manage("receiver", "init", "--subscribe", variables=variables)


@pytest.mark.long
async def test_each_result_has_one_row_although_the_receiver_is_killed(dsn, variables, api, platform_dsn):
    assert await migrate(dsn, check=True) == []
    subscription_id, count = variables["ORBIT_SUBSCRIPTION_ID"], 60
    for _ in range(count // 10):
        await asyncio.gather(*(cancelled_task(api) for _ in range(10)))
    variables["RECEIVER_HANDLER"] = f"{SITE}.shop.results:on_async_result"
    async with SiteProcess("receiver", "consume", variables=variables) as process:
        await process.logged(outcome("applied"))
        process.send(signal.SIGKILL)
        await process.ended()
    assert 0 < len(await named_rows(dsn, "SELECT 1 FROM bookings")) < count
    ended = "UPDATE deliveries SET lease_until = UTC_TIMESTAMP(6) WHERE subscription_id = %s AND state = 'LEASED'"
    await named_rows(platform_dsn, ended, subscription_id)
    # The command `receiver` finds the database in Django's settings too.
    variables["DJANGO_SETTINGS_MODULE"] = f"{SITE}.settings"
    async with SiteProcess("consume", variables=variables, module=None):
        await until_deliveries(platform_dsn, subscription_id, lambda rows: {one["state"] for one in rows} == {"ACKED"})
    rows = await named_rows(dsn, "SELECT event_id, results FROM bookings JOIN orders USING (task_id)")
    assert (len(rows), len({row["event_id"] for row in rows}), rows[0]["results"]) == (count, count, count)
    assert "problems=0" in await manage("receiver", "status", f"--settings={SITE}.settings", variables=variables)


@pytest.mark.long
async def test_a_site_without_the_app_or_with_another_database_is_told(dsn, variables, api, other_dsns):
    variables["DJANGO_SETTINGS_MODULE"] = f"{SITE}.settings"
    another = variables | {"ORBIT_RECEIVER_DSN": other_dsns.admin.render()}
    async with SiteProcess("consume", variables=another, module=None) as process:
        assert (await process.ended())[0] == 2
    assert "ORBIT_RECEIVER_DSN" in process.noise[0]

    mistyped = variables | {"DJANGO_SETTINGS_MODULE": f"{SITE}.setings", "ORBIT_RECEIVER_DSN": dsn.render()}
    async with SiteProcess("work", variables=mistyped, module=None) as process:
        assert (await process.ended())[0] == 2
    assert "ModuleNotFoundError" in process.noise[0]

    await cancelled_task(api)
    variables |= {"SITE_WITHOUT_APP": "1", "ORBIT_RECEIVER_DSN": dsn.render()}
    async with SiteProcess("consume", variables=variables, module=None) as process:
        assert (await process.ended())[0] == 2
    assert "INSTALLED_APPS" in process.noise[0]

    variables["RECEIVER_HANDLER"] = f"{SITE}.without_app:on_async_result"
    async with SiteProcess("consume", variables=variables, module=None) as process:
        await process.logged(outcome("applied"))
    assert len(await named_rows(dsn, "SELECT 1 FROM bookings")) == 1
    assert not any(map(message("handler mistake"), process.log))
