"""Logins at a server whose default is mysql_native_password, as on Aurora 3 and many installations of MySQL 8.0."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import replace

import pytest

from orbit.mysql.connection import blocking
from orbit.mysql.dsn import DSN, SSLMode, SSLOptions
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.mysqld import MysqldProcess
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.database.lanes import PATIENCE_S, PATIENT, closing
from tests.support.database.local import local_program

pytestmark = [pytest.mark.long, pytest.mark.older_mysql]

WHO = "SELECT CURRENT_USER()"


@pytest.fixture(scope="module")
def admin() -> Iterator[DSN]:
    program = local_program()
    if program.version.number >= (8, 4):
        pytest.skip("MySQL 8.4 has removed this default; `nox -s mysql` runs these tests")
    options = (*program.options, "--default-authentication-plugin=mysql_native_password")
    server = MysqldProcess(replace(program, options=options), Cache(cache_root(os.environ)))
    with contextlib.closing(server):
        yield server.admin


@pytest.fixture(params=[SSLMode.DISABLED, SSLMode.REQUIRED])
def mode(request: pytest.FixtureRequest) -> SSLMode:
    return request.param


@pytest.fixture(params=["mysql_native_password", "caching_sha2_password"])
def account(request: pytest.FixtureRequest, admin: DSN, mode: SSLMode) -> DSN:
    """A new account. For another plugin than its default, the server asks the client to switch."""
    password = "pässwort密码"
    with admin_cursor(admin) as cursor:
        cursor.execute("DROP USER IF EXISTS shop")
        cursor.execute(f"CREATE USER shop IDENTIFIED WITH {request.param} BY %s", (password,))
    return replace(admin.with_account("shop", password), ssl=SSLOptions(mode=mode))


async def test_a_lane_logs_in(account: DSN) -> None:
    for _login in ("full", "cached"):
        async with closing(Lane(account, PATIENT)) as lane:
            assert await lane.read(lambda tx: tx.fetch_one(Statement(WHO)), budget_s=PATIENCE_S) == ("shop@%",)


def test_a_blocking_connection_logs_in(account: DSN) -> None:
    for _login in ("full", "cached"):
        connection = blocking.connect(account, autocommit=True, row_lock_s=5, metadata_lock_s=5)
        with connection, connection.cursor() as cursor:
            cursor.execute(WHO)
            assert cursor.fetchone() == ("shop@%",)
