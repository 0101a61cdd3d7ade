"""How often Django's `migrate` starts the installer of an embedded Orbit, which takes seconds each time."""

import pytest

from orbit.protocol.embedded import MODULE
from tests.integration.receiver.django.test_site import SITE, manage
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture

pytestmark = pytest.mark.long

SETTINGS = f"""
from {SITE}.settings import DATABASES, SECRET_KEY
INSTALLED_APPS = ["receiver.django", "receiver.django.embedded"]
"""
COUNT_STARTS = f"""
import sys
from django.core.management import call_command

started_programs = []
sys.addaudithook(lambda event, details: event == "subprocess.Popen" and started_programs.append(details[1]))

def count_starts(*arguments):
    started_programs.clear()
    call_command("migrate", *arguments, verbosity=0)
    return sum({MODULE!r} in command for command in started_programs)

installing = count_starts()
call_command("migrate", "--check", verbosity=0)
reversing = count_starts("receiver_embedded", "0001")
upgrading = count_starts()
print("starts:", installing, reversing, upgrading, count_starts())
"""


async def test_an_installation_and_an_upgrade_each_start_it_once(own_database, tmp_path):  # noqa: F811
    (tmp_path / "embedded_settings.py").write_text(SETTINGS)
    (tmp_path / "count_starts.py").write_text(COUNT_STARTS)
    variables = {"SITE_DATABASE": own_database.dsn.render()}
    options = ("--settings=embedded_settings", f"--pythonpath={tmp_path}")
    assert "starts: 1 0 1 0" in await manage("shell", "-c", "import count_starts", *options, variables=variables)
    assert await own_database.sql("SELECT name FROM orbit_queues") == [{"name": "embedded"}]
