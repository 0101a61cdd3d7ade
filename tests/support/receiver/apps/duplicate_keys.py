"""Uses each key twice with `first_time`, `once` and the outbox. It is a program, because a driver can crash.

The arguments are a framework, a driver and a character set. SENDER_DSN is the account for `first_time`.
"""

import asyncio
import os
import sys
from contextlib import contextmanager

import django
import pymysql
import pytest
from celery import Celery
from django.conf import settings
from django.db import connections, transaction
from sqlalchemy import NullPool, create_engine, make_url
from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker
from sqlalchemy.orm import sessionmaker
from sqlalchemy.util import greenlet_spawn

from orbit.sdk import InvalidRequest
from orbit.sdk.runner.current import ATTEMPT
from receiver import first_time, once, outbox
from receiver.testing import run_tasks_sync

KEYS = ["k" * 512, "é", "é" * 200, "😀" * 512, *("x" * shift + "订单" * 40 for shift in range(3))]
MESSAGES = [*(("bank", key) for key in KEYS), ("订单" * 40, "k")]
ACCOUNTS = {"default": "ORBIT_RECEIVER_DSN", "sender": "SENDER_DSN"}
CHARSET = "SELECT @@character_set_results"


class SQLAlchemy:
    def __init__(self, driver, charset):
        self.engines = {}
        options = {"allow_public_key_retrieval": True} if driver == "asyncmy" else {}
        for account, variable in ACCOUNTS.items():
            url = make_url(os.environ[variable]).set(drivername=f"mysql+{driver}", query={"charset": charset})
            self.engines[account] = create_engine(url, poolclass=NullPool, connect_args=options)

    def run(self, function):
        is_async = self.engines["default"].dialect.is_async
        return asyncio.run(greenlet_spawn(function)) if is_async else function()

    def begin(self):
        return self.engines["sender"].begin()

    def value(self, connection, sql):
        return connection.exec_driver_sql(sql).scalar()

    def once(self, key, function):
        engine = self.engines["default"]
        if not engine.dialect.is_async:
            return once(session=sessionmaker(engine), key=key)(lambda session: function())()

        async def step(session):
            return function()

        return asyncio.run(once(session=async_sessionmaker(AsyncEngine(engine)), key=key)(step)())

    def submit(self, key, payload):
        with self.engines["default"].begin() as connection:
            connection.execute(outbox.task("charge", payload, key=key))


class Django:
    def __init__(self, driver, charset):
        if driver == "pymysql":
            pymysql.install_as_MySQLdb()
        databases = {}
        for account, variable in ACCOUNTS.items():
            url = make_url(os.environ[variable])
            address = url.translate_connect_args(["HOST", "NAME", "USER", "PASSWORD", "PORT"])
            databases[account] = address | {"ENGINE": "django.db.backends.mysql", "OPTIONS": {"charset": charset}}
        settings.configure(DATABASES=databases, INSTALLED_APPS=["receiver.django"])
        django.setup()
        assert connections["sender"].Database.__name__.lower() == driver

    def run(self, function):
        return function()

    @contextmanager
    def begin(self):
        with transaction.atomic("sender"):
            yield connections["sender"]

    def value(self, connection, sql):
        with connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone()[0]

    def once(self, key, function):
        return once(key=key)(function)()

    def submit(self, key, payload):
        from receiver.django import outbox

        with transaction.atomic():
            outbox.submit("charge", payload, key=key)


def check_first_time(framework):
    for is_new in (True, False):
        with framework.begin() as connection:
            charset = framework.value(connection, CHARSET)
            for source, key in MESSAGES:
                assert first_time(connection, source=source, key=key, content=key) is is_new
                with pytest.raises(RuntimeError, match="other content"):
                    first_time(connection, source=source, key=key, content="other")
            assert framework.value(connection, CHARSET) == charset
    # The test's table refuses this source. Django keeps its connection, which must be as it was.
    with pytest.raises(Exception, match="3819"), framework.begin() as connection:
        first_time(connection, source="refused", key="é")
    with framework.begin() as connection:
        assert framework.value(connection, CHARSET) == charset


def check_once(framework):
    celery, calls = Celery(), []
    celery.conf.broker_transport = "receiver.celery:Transport"

    @celery.task(name="steps", acks_late=True)
    def steps():
        for key in KEYS:
            # A step with a short value would be skipped without an INSERT.
            value = key + "v" * 2000
            assert framework.once(key, lambda key=key, value=value: calls.append(key) or value) == value
        calls.append("end")
        if ATTEMPT.get().context.attempt_number == 1:
            raise SystemExit

    steps.delay()
    run_tasks_sync(celery, dsn=os.environ["ORBIT_RECEIVER_DSN"], raise_errors=False)
    assert calls == [*KEYS, "end", "end"]


def check_outbox(framework):
    for _ in range(2):
        framework.submit("k" * 128, KEYS)
    with pytest.raises(Exception, match="1048"):
        framework.submit("k" * 128, KEYS[1:])
    for key in KEYS:
        with pytest.raises(InvalidRequest, match="ASCII"):
            framework.submit(key, 1)


def check_own_duplicate(framework):
    """The outbox listens to the errors of all engines, and so to the application's."""
    key = f"_utf8mb4 X'{KEYS[-1].encode().hex()}', NULL, NOW()"
    for source in ("a", "ab"):  # at least one is cut inside a character
        with pytest.raises(Exception, match="1062"), framework.begin() as connection:
            framework.value(connection, f"INSERT receiver_messages VALUES ('{source}', {key}), ('{source}', {key})")


if __name__ == "__main__":
    chosen = {"django": Django, "sqlalchemy": SQLAlchemy}[sys.argv[1]](*sys.argv[2:])
    check_once(chosen)
    chosen.run(lambda: check_outbox(chosen))
    chosen.run(lambda: check_first_time(chosen))
    if sys.argv[1:3] == ["sqlalchemy", "mysqldb"]:
        check_own_duplicate(chosen)
