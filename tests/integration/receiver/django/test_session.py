"""A handler has the session settings of a real connection of the Django project."""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

PROGRAM = """
import json, sys
import django, pymysql
from django.conf import settings
from django.db import connection
from django.db.backends.signals import connection_created

pymysql.install_as_MySQLdb()
dsn, database = json.load(sys.stdin)
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["receiver.django"])
django.setup()

from receiver.testing import apply_sync, make_event

def on_connect(**_):
    connection.cursor().execute("SET div_precision_increment = 9")

def handler(transaction, event):
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@sql_mode, @@collation_connection, @@time_zone, @@div_precision_increment")
        print(*cursor.fetchone())
        cursor.execute("DO 0")
        assert not connection.mysql_is_mariadb  # the ORM's first look at the server
    with connection.connection.cursor(pymysql.cursors.DictCursor) as cursor:
        cursor.execute("SELECT ROW_COUNT() AS count")
        assert cursor.fetchone() == {"count": 0}

connection_created.connect(on_connect)
apply_sync(handler, make_event(1), dsn=dsn)
"""
OPTIONS = {"init_command": "SET sql_mode = 'STRICT_ALL_TABLES', time_zone = '+08:00'", "collation": "utf8mb4_bin"}


def run_handler(dsn, query, **changes):
    ((host, port),) = dsn.hosts
    database = {"ENGINE": "django.db.backends.mysql", "NAME": dsn.database, "HOST": host, "PORT": port}
    database |= {"USER": dsn.user, "PASSWORD": dsn.password, "OPTIONS": OPTIONS, **changes}
    given = json.dumps([dsn.render() + query, database])
    command = [sys.executable, "-c", PROGRAM]
    return subprocess.run(command, input=given, cwd=ROOT, capture_output=True, text=True, check=False)


def test_options_and_signals_apply(receiver):
    ended = run_handler(receiver.dsns.admin, "")
    assert ended.stdout.split() == ["STRICT_ALL_TABLES", "utf8mb4_bin", "+08:00", "9"], ended.stderr
    assert ended.returncode == 0, ended.stderr


@pytest.mark.long
def test_the_zone_of_the_dsn_goes_before_that_of_django(receiver):
    ended = run_handler(receiver.dsns.admin, "?time_zone=%2B00:00")
    assert ended.stdout.split() == ["STRICT_ALL_TABLES", "utf8mb4_bin", "+00:00", "9"], ended.stderr


def test_an_own_dsn_works_without_the_password_of_django(receiver):
    ended = run_handler(receiver.dsns.admin, "", PASSWORD="only the web servers have it")
    assert ended.stdout.split() == ["STRICT_ALL_TABLES", "utf8mb4_bin", "+08:00", "4"], ended.stderr
    assert "Django cannot connect" in ended.stderr


@pytest.mark.long
def test_no_handler_runs_without_the_settings(receiver):
    ended = run_handler(receiver.dsns.admin, "", OPTIONS={"init_command": "SET nothing = 1"})
    assert (ended.returncode, ended.stdout) == (1, "")
    assert "error 1193" in ended.stderr
