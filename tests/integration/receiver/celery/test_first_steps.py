"""What a project meets when it first has the transport: its first `migrate`, and its own tests."""

import re
import shlex

import pytest
from celery import Celery
from celery.contrib.testing.worker import start_worker

from orbit.runtime.settings import SettingsError
from tests.support.database.admin import sql
from tests.support.django_celery.site import PACKAGE, site  # noqa: F401 - a fixture
from tests.support.processes.waiting import until

LINE = 'BROKER_TRANSPORT = "memory"'


@pytest.mark.long
async def test_a_data_migration_sends_a_task_in_the_first_migrate(site):  # noqa: F811
    site.settings = {"SENDS_IN_MIGRATION": True}
    said = await site.manage("migrate")
    assert said.index("django_celery.0001_send") < said.index("receiver.0001_initial")
    async with site.process("receiver", "work", "-c", "1"):
        await until(lambda: site.calls() == {"migration": 1})


@pytest.mark.long
async def test_the_advice_works_if_urls_py_sends_a_task_in_the_first_migrate(site):  # noqa: F811
    site.settings = {"ROOT_URLCONF": f"{PACKAGE}.urls"}
    advised = re.findall(r"`python manage.py ([^`]+)`", await site.manage("migrate", code=1))[-1]
    await site.manage(*shlex.split(advised))
    await site.manage("migrate")
    assert await sql(site.dsn, "SELECT handler FROM receiver_outbox") == [("note",)]


WITHOUT_DATABASE = """
from unittest import TextTestRunner, defaultTestLoader
from django.test import SimpleTestCase

class Sends(SimpleTestCase):
    def test(self):
        from tests.support.django_celery.tasks import note
        note.apply_async(("test",), ignore_result=True)

raise SystemExit(not TextTestRunner().run(defaultTestLoader.loadTestsFromTestCase(Sends)).wasSuccessful())
"""


@pytest.mark.long
async def test_a_test_without_a_database_is_told_the_line_with_which_it_passes(site):  # noqa: F811
    site.settings = {"CELERY_BROKER_URL": "memory://"}
    assert f"CELERY_{LINE}" in await site.run(WITHOUT_DATABASE, code=1)
    site.settings["CELERY_BROKER_TRANSPORT"] = "memory"
    await site.run(WITHOUT_DATABASE)


@pytest.fixture
def app():
    with Celery(set_as_current=False, broker="memory://", broker_transport="receiver.celery:Transport") as made:
        yield made
        made.conf.broker_transport = "memory"  # so that no later test finds it among the apps with the transport


def test_a_task_never_goes_to_memory_by_itself(app, monkeypatch):
    monkeypatch.delenv("ORBIT_RECEIVER_DSN", raising=False)
    with pytest.raises(SettingsError, match=LINE.lower()):
        app.send_task("anything")


def test_the_worker_of_a_test_fails_at_once(app, monkeypatch):
    monkeypatch.setattr("celery.contrib.testing.worker.setup_app_for_worker", lambda *_: None)  # it changes all logging
    with pytest.raises(OSError, match=LINE.lower()), start_worker(app, perform_ping_check=False):
        pass
