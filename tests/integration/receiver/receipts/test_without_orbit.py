"""The commands in a project that only uses `first_time`, and in one that only seems to."""

import json

import pytest

from tests.integration.receiver.django.test_site import SiteProcess
from tests.support.database import admin
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture

SETTINGS = """
from tests.support.django_site.settings import DATABASES, SECRET_KEY
INSTALLED_APPS = ["django.contrib.contenttypes", "receiver.django", "billing"]
"""
ON_ANOTHER_BROKER = """
from celery import Celery
celery = Celery(broker="memory://")
celery.task(name="bill")(lambda: None)
"""
ON_ORBIT = """
from receiver.django import app
app.task("bill")(lambda: None)
"""
TESTS = """
from django.db import transaction
from django.test import TransactionTestCase
from receiver import first_time

class Webhook(TransactionTestCase):
    def test_first(self):
        with transaction.atomic():
            assert [first_time(source="bank", key=1) for _ in range(2)] == [True, False]

    test_second = test_first
"""
ON_SQLITE = 'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "unused"}}'
ALL_IS_WELL = {"Orbit": "ok", "server": "ok", "first_time": "ok"}


def states(checks):
    return {check["check"]: check["state"] for check in checks}


async def doctor(dsn, **variables):
    (answer,) = await ran("doctor --json", variables={"ORBIT_RECEIVER_DSN": dsn.render(), **variables})
    return answer.code, answer.objects


async def test_a_database_url_is_all_that_the_commands_need(receiver_dsns):
    code, checks = await doctor(receiver_dsns.run)
    assert (code, states(checks)) == (1, ALL_IS_WELL | {"first_time": "failed"})
    assert "receiver init" in checks[-1]["advice"]

    url = receiver_dsns.admin.render().replace("mysql://", "mysql+pymysql://")
    answers = await ran("init", "migrate", "doctor --json", variables={"ORBIT_RECEIVER_DSN": url})
    assert [(answer.code, answer.log) for answer in answers] == [(0, [])] * 3
    assert states(answers[-1].objects) == ALL_IS_WELL


async def test_the_doctor_finds_what_would_fail_or_double_a_message(receiver):
    run = receiver.dsns.run
    await receiver.sql(f"REVOKE INSERT, UPDATE ON `{run.database}`.* FROM %s@'%%'", run.user)
    code, checks = await doctor(run)
    assert (code, states(checks)["first_time"]) == (1, "failed")

    await receiver.sql(checks[-1]["advice"].partition("run: ")[2])
    code, checks = await doctor(run, RECEIVER_MESSAGE_RETENTION="90d")
    assert (code, states(checks)) == (0, ALL_IS_WELL | {"settings": "warning"})

    await receiver.sql("ALTER TABLE receiver_messages DROP PRIMARY KEY")
    code, checks = await doctor(run)
    assert (code, states(checks)["first_time"]) == (1, "failed")


@pytest.mark.parametrize("sign", ["ORBIT_QUEUE_ID", "ORBIT_CREDENTIAL_FILE", "RECEIVER_NAME", "a receiver has run"])
async def test_any_sign_of_an_orbit_makes_its_missing_address_a_failure(receiver, sign):
    if not sign.isupper():
        await receiver.sql(
            "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
            " VALUES ('', '', 'database_id', '', NOW())"
        )
    code, checks = await doctor(receiver.dsns.run, **({sign: "1" * 32} if sign.isupper() else {}))
    assert (code, checks[0]["detail"]) == (1, "ORBIT_URL: is not set")


@pytest.mark.long
async def test_django_needs_only_the_app_until_it_has_a_task_for_orbit(own_database, tmp_path):  # noqa: F811
    async def manage(*command):
        variables = {"SITE_DATABASE": own_database.dsn.render(), "DJANGO_SETTINGS_MODULE": "only_first_time"}
        async with SiteProcess(*command, f"--pythonpath={tmp_path}", variables=variables, module="django") as process:
            code, out = await process.ended(within_s=120)
        assert (process.noise, process.log) == ([], [])
        return code, out

    (tmp_path / "only_first_time.py").write_text(SETTINGS)
    (tmp_path / "billing").mkdir()
    (tmp_path / "billing/tasks.py").write_text(ON_ANOTHER_BROKER)
    assert (await manage("migrate"))[0] == 0  # it also runs the checks
    code, out = await manage("receiver", "doctor", "--json")
    assert (code, states(map(json.loads, out.splitlines()))) == (0, ALL_IS_WELL)

    await admin.sql(own_database.dsn, "INSERT INTO receiver_messages VALUES ('bank', '1', NULL, '2020-01-01')")
    assert await manage("receiver", "prune", "--messages", "--older-than", "35d") == (0, "removed_messages=1\n")

    (tmp_path / "billing/tasks.py").write_text(ON_ORBIT)
    code, out = await manage("receiver", "doctor")
    assert (code, "ORBIT_URL: is not set" in out) == (1, True)


@pytest.mark.parametrize(
    "database", [pytest.param(ON_SQLITE, id="sqlite"), pytest.param("", id="mysql", marks=pytest.mark.long)]
)
async def test_djangos_tests_can_use_the_same_key(own_database, tmp_path, database):  # noqa: F811
    (tmp_path / "only_first_time.py").write_text(SETTINGS + database)
    (tmp_path / "billing").mkdir()
    (tmp_path / "billing/tests.py").write_text(TESTS)
    variables = {"SITE_DATABASE": own_database.dsn.render(), "DJANGO_SETTINGS_MODULE": "only_first_time"}
    command = ("test", "billing.tests", f"--pythonpath={tmp_path}")
    async with SiteProcess(*command, variables=variables, module="django") as process:
        code, _ = await process.ended(within_s=120)
    assert (code, "Ran 2 tests" in str(process.noise)) == (0, True), process.noise
