"""A test without access to Django's test database is told how to get it."""

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

PROGRAM = """
import sys, django, pymysql
from django.conf import settings
from django.db.backends.base.base import BaseDatabaseWrapper
from receiver.testing import apply_sync, make_event

def blocked(self):  # what pytest-django does for a test without its mark
    raise RuntimeError("Database access not allowed")

pymysql.install_as_MySQLdb()
database = {"ENGINE": "django.db.backends.mysql", "NAME": sys.argv[1], "USER": "shop", "HOST": "db.invalid"}
settings.configure(INSTALLED_APPS=["receiver.django"], DATABASES={"default": database})
django.setup()
BaseDatabaseWrapper.ensure_connection = blocked
apply_sync(lambda tx, event: None, make_event())
"""


@pytest.mark.medium
@pytest.mark.parametrize("database", ["shop", "test_shop"], ids=["alone", "beside a marked test"])
def test_an_unmarked_test_is_told_the_mark(database):
    command = (sys.executable, "-c", PROGRAM, database)
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
    assert "django_db(transaction=True)" in ended.stderr.splitlines()[-1]
