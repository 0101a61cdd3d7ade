"""`first_time` and `once` in a Django project with several databases."""
# ruff: noqa: F811 - the fixture `own_database` is imported

import asyncio
import json

import pytest

from receiver.core.setup.install import init
from tests.integration.receiver.django.test_site import SiteProcess
from tests.support.database import admin
from tests.support.receiver.fixtures.embedded import APP, own_database  # noqa: F401
from tests.support.receiver.fixtures.process import message

SETTINGS = """
from tests.support.django_site.settings import DATABASES, DEFAULT_AUTO_FIELD, SECRET_KEY
INSTALLED_APPS = ["receiver.django", "billing"]
DATABASES["billing"] = dict(DATABASES["default"])

class Router:
    def db_for_write(self, model, **hints):
        return "billing"

DATABASE_ROUTERS = [Router()]
"""
MODELS = """
from django.db import models

class Payment(models.Model):
    pass
"""
UNNAMED = """
from django.db import transaction
from receiver import first_time, once

for key in range(2):
    with transaction.atomic():
        assert first_time(source="bank", key=key)
    once(lambda: None)()
"""
NAMED = """
from contextlib import suppress
from django.db import connections, transaction
from billing.models import Payment
from receiver import first_time

for fails in (True, False, False):
    with suppress(ZeroDivisionError), transaction.atomic(using="billing"):
        if first_time(connections["billing"], source="bank", key="young"):
            Payment.objects.create()
        if fails:
            raise ZeroDivisionError
"""
TESTS = """
from django.db import connections, transaction
from django.test import TransactionTestCase
from receiver import first_time

class Webhook(TransactionTestCase):
    databases = {"default", "billing"}

    def test_first(self):
        with transaction.atomic(using="billing"):
            assert first_time(connections["billing"], source="bank", key=1)

    test_second = test_first
"""
MIGRATE = ("migrate", "--database", "billing", "--run-syncdb")
PRUNE = ("receiver", "prune", "--messages", "--older-than", "35d")
ADD_OLD = "INSERT INTO receiver_messages VALUES ('bank', 'old', NULL, '2020-01-01')"
KEYS = "SELECT message_key FROM receiver_messages"


class Site:
    def __init__(self, folder, dsn):
        self.folder, self.dsn = folder, dsn
        (folder / "billing").mkdir()
        (folder / "billing/models.py").write_text(MODELS)
        (folder / "billing/tests.py").write_text(TESTS)
        self.configure(SETTINGS)

    def configure(self, lines):
        with (self.folder / "routed.py").open("a") as settings:
            print(lines, file=settings)

    def use_for_billing(self, dsn):
        self.billing, ((host, port),) = dsn, dsn.hosts
        entry = {"NAME": dsn.database, "USER": dsn.user, "PASSWORD": dsn.password, "HOST": host, "PORT": port}
        self.configure(f"DATABASES['billing'].update({entry})")

    def start(self, *command):
        variables = {"SITE_DATABASE": self.dsn.render(), "DJANGO_SETTINGS_MODULE": "routed"}
        return SiteProcess(*command, f"--pythonpath={self.folder}", variables=variables, module="django")

    async def manage(self, *command, exit_code=0):
        """Return the command's output, and the lines of its stderr."""
        async with self.start(*command) as process:
            code, out = await process.ended(within_s=120)
        assert code == exit_code, (out, process.noise, process.log)
        return out, process.noise

    async def run(self, program, **options):
        return (await self.manage("shell", "-c", program, **options))[1]

    async def warnings_of_doctor(self, name):
        out, _ = await self.manage("receiver", "doctor", "--json")
        checks = map(json.loads, out.splitlines())
        return [check for check in checks if (check["check"], check["state"]) == (name, "warning")]


@pytest.fixture
def billing(mysql):
    database = mysql.create_database("billing")
    yield database
    mysql.drop_database(database)


@pytest.fixture
async def site(mysql, own_database, billing, tmp_path):
    await init(own_database.dsn)
    site = Site(tmp_path, own_database.dsn)
    site.use_for_billing(await asyncio.to_thread(mysql.create_account, billing, ["ALL PRIVILEGES"], for_tests=True))
    return site


async def test_a_routed_model_warns_once(site):
    warnings = await site.run(UNNAMED)
    assert [warning.partition(":")[0] for warning in warnings] == ["first_time", "once"]
    assert all("billing.Payment" in warning and "connections['billing']" in warning for warning in warnings)
    (check,) = await site.warnings_of_doctor("routers")
    assert "connections['billing']" in check["advice"]


@pytest.mark.long
async def test_the_named_connection_has_its_own_keys(site):
    await site.manage(*MIGRATE)
    await admin.sql(site.billing, "DROP TABLE receiver_messages")  # as 0.9.0 has left the database
    assert "No migrations to apply" in (await site.manage(*MIGRATE))[0]
    assert await admin.sql(site.billing, "SHOW TABLES LIKE 'receiver%'") == [("receiver_messages",)]

    assert await site.run(NAMED) == []
    assert await admin.sql(site.billing, "SELECT id FROM billing_payment") == [(2,)]  # the first was rolled back
    assert await site.warnings_of_doctor("routers") == []

    for dsn in (site.dsn, site.billing):
        await admin.sql(dsn, ADD_OLD)
    assert await site.manage(*PRUNE, "--dry-run") == ("would_remove_messages=2\n", [])
    assert await site.manage(*PRUNE) == ("removed_messages=2\n", [])
    assert await admin.sql(site.billing, KEYS) == [("young",)]


@pytest.mark.long
async def test_a_worker_prunes_each_database(site):
    await site.manage("receiver", "init", "--embedded")
    site.configure(f"RECEIVER_HANDLER = {APP!r}\nRECEIVER_MESSAGE_RETENTION = '35d'")
    await site.manage(*MIGRATE)
    await admin.sql(site.billing, ADD_OLD)
    async with site.start("receiver", "work") as worker:
        await worker.logged(message("old messages removed"), within_s=120)
    assert await admin.sql(site.billing, KEYS) == []


@pytest.mark.long
@pytest.mark.parametrize(
    "router",
    [
        pytest.param("Router.db_for_read = Router.db_for_write; del Router.db_for_write", id="replica"),
        pytest.param("Router.db_for_write = lambda self, model, **hints: hints['instance']", id="raises"),
    ],
)
async def test_no_warning_without_a_declared_write(site, router):
    site.configure(router)
    assert (await site.run(UNNAMED), await site.warnings_of_doctor("routers")) == ([], [])


@pytest.mark.long
async def test_a_router_can_forbid_the_table(site):
    site.configure("Router.allow_migrate = lambda self, db, app_label, **hints: app_label == 'billing'")
    await site.manage(*MIGRATE)
    assert await admin.sql(site.billing, "SHOW TABLES LIKE 'receiver%'") == []
    assert "allow_migrate" in (await site.run(NAMED, exit_code=1))[-1]


@pytest.mark.long
async def test_a_foreign_database_is_left_alone(site, tmp_path):
    file = tmp_path / "billing.db"
    site.configure(f"DATABASES['billing'] = dict(ENGINE='django.db.backends.sqlite3', NAME={str(file)!r})")
    assert (await site.manage(*MIGRATE))[1] == []
    assert b"receiver_messages" not in file.read_bytes()
    assert await site.manage(*PRUNE) == ("removed_messages=0\n", [])


@pytest.mark.long
async def test_missing_privileges_fail_no_command(site, mysql, billing):
    await site.manage(*MIGRATE)
    await admin.sql(billing.admin, ADD_OLD)
    site.use_for_billing(await asyncio.to_thread(mysql.create_account, billing, ["SELECT"]))
    assert "lacks DELETE" in str(await site.manage(*PRUNE))
    await admin.sql(billing.admin, "DROP TABLE receiver_messages")
    assert "its table was not created" in str(await site.manage(*MIGRATE))
    site.configure("DATABASES['billing']['PASSWORD'] = 'outdated'")
    assert "DATABASES['billing'] stay" in str(await site.manage(*PRUNE))


@pytest.mark.long
async def test_another_applications_keys_stay(site):
    await init(site.billing)
    await admin.sql(site.billing, ADD_OLD)
    assert await site.manage(*PRUNE) == ("removed_messages=0\n", [])


@pytest.mark.long
async def test_a_declared_replica_is_not_pruned(site):
    await site.manage(*MIGRATE)
    await admin.sql(site.billing, ADD_OLD)
    site.configure("Router.db_for_read = Router.db_for_write; del Router.db_for_write")
    assert await site.manage(*PRUNE) == ("removed_messages=0\n", [])


@pytest.mark.long
async def test_a_read_only_server_is_not_pruned(site, own_mysql):
    site.use_for_billing((await asyncio.to_thread(own_mysql.create_database, "replica")).admin)
    await site.manage(*MIGRATE)
    await admin.sql(site.billing, ADD_OLD)
    await admin.sql(site.billing, "SET GLOBAL read_only = ON")
    try:
        assert await site.manage(*PRUNE) == ("removed_messages=0\n", [])
    finally:
        await admin.sql(site.billing, "SET GLOBAL read_only = OFF")


@pytest.mark.long
async def test_djangos_tests_can_use_the_same_key(site):
    assert "Ran 2 tests" in str(await site.manage("test", "billing.tests"))
