"""Which projects are warned that they lack our app. Each has a process of its own, as Django is only set up once."""

import subprocess
import sys

import pytest

PROGRAM = """
import django, pymysql
from django.conf import settings
from orbit.mysql.dsn import DSN
from receiver import App, Router
from receiver.django.missing_app import describe_missing_app
from receiver.core.handler.mistakes import Mistakes

pymysql.install_as_MySQLdb()
shop = dict(ENGINE="django.db.backends.mysql", NAME="shop")
databases, apps, set_up, accept = dict(default=shop), [], True, False
handler = function = lambda tx, event: None
{change}
settings.configure(DATABASES=databases, INSTALLED_APPS=apps)
if set_up:
    django.setup()
print(describe_missing_app(handler, DSN.parse("mysql://a:b@localhost/shop"), Mistakes(accept_outside_writes=accept)))
"""
CELERY = """
import receiver.celery
from celery import Celery
from receiver.core.handler.call import load_handler

celery = Celery("shop", broker_transport="receiver.celery:Transport")

@celery.task({})
def mail(): ...

handler = load_handler("__main__:celery")
"""

WARNED = {
    "another address": ("shop['HOST'] = '/nowhere/mysql.sock'", "applied twice"),
    "an option file": ("shop.update(NAME='', OPTIONS={'read_default_file': 'my.cnf'})", "applied twice"),
    "another alias": ("databases = {'default': {}, 'orders': shop}", 'RECEIVER_DATABASE = "orders"'),
    "a router": ("handler = Router(); handler.on('*')(function)", "is refused"),
    "exactly_once": (CELERY.format("exactly_once=True"), "is refused"),
}
NOT_WARNED = {
    "no database": "databases = {}",
    "another name": "shop['NAME'] = 'blog'",
    "another engine": "shop['ENGINE'] = 'django.db.backends.sqlite3'",
    "a broken engine": "shop['ENGINE'] = 'no_such_backend'",
    "the app is installed": "apps = ['receiver.django']",
    "not set up": "set_up = False",
    "accepted": "accept = True",
    "no handler": "handler = None",
    "only tasks": "handler = App(); handler.task('shop.mail')(lambda payload: None)",
    "only Celery's tasks": CELERY.format(""),
}


def describe(change):
    command = [sys.executable, "-c", PROGRAM.format(change=change)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


@pytest.mark.long
@pytest.mark.parametrize("project", WARNED)
def test_a_project_on_our_database_is_warned(project):
    change, expected = WARNED[project]
    assert expected in describe(change)


@pytest.mark.parametrize(
    "project", [pytest.param(name, marks=() if name == "another name" else pytest.mark.long) for name in NOT_WARNED]
)
def test_there_is_no_false_alarm(project):
    assert describe(NOT_WARNED[project]) == "None"
