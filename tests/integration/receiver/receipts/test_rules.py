"""The rules of `once`, in one process with Django and without a worker."""

import sys
from asyncio import to_thread
from secrets import token_urlsafe
from subprocess import run

import pytest

from receiver.core.setup.install import init
from tests.support.checkout import ROOT
from tests.support.django_celery.site import PACKAGE
from tests.support.django_once.site import DRIVER
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture

pytestmark = pytest.mark.mysqlclient

PYTEST = "import django, pytest, sys; django.setup(); sys.exit(pytest.main(sys.argv[1:]))"
OPTIONS = ("-q", "--tb=short", "--noconftest", "-c", "/dev/null", "--rootdir", ROOT, "-p", "no:cacheprovider")


async def test_each_write_commits_once_or_gets_a_clear_error(own_database):  # noqa: F811
    await init(own_database.dsn)
    variables = DRIVER | {
        "DJANGO_SETTINGS_MODULE": f"{PACKAGE}.settings",
        "SITE_DATABASE": own_database.dsn.render(),
        "RECEIVER_ENCRYPTION_KEYS": token_urlsafe(32) + "=",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-c", PYTEST, *OPTIONS, "tests/support/django_celery/once_checks.py"]
    done = await to_thread(run, command, env=variables, cwd=ROOT, capture_output=True, text=True, timeout=230)
    assert done.returncode == 0, done.stdout + done.stderr
