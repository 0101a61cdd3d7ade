"""Both kinds of connection log in with a DSN of another program."""

from __future__ import annotations

import asyncio

import pytest

from orbit.mysql.checks.server import read_version
from orbit.mysql.connection.blocking import CannotConnect
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import NotCommitted
from orbit.sandbox.mysql import server
from orbit.sandbox.mysql.mysqld import MysqldProcess

pytestmark = pytest.mark.older_mysql

PASSWORD = "pässwort/密码@#"


@pytest.mark.parametrize("network", ["tcp", "unix"])
async def test_gos_form_with_any_password(mysql, lane_db, network):
    account = lane_db.dsn

    def forget_the_login() -> str:
        with server.admin_cursor(mysql.admin) as cursor:
            cursor.execute("ALTER USER %s IDENTIFIED BY %s", (account.user, PASSWORD))
            cursor.execute("SELECT IF(@@socket LIKE '/%', @@socket, CONCAT(@@datadir, @@socket))")
            return cursor.fetchone()[0]

    path = await asyncio.to_thread(forget_the_login)
    if network == "unix" and not isinstance(mysql.control, MysqldProcess):
        pytest.skip("the server's socket is on another machine or in a container")
    address = path if network == "unix" else "{}:{}".format(*account.hosts[0])
    dsn = DSN.parse(f"{account.user}:{PASSWORD}@{network}({address})/{account.database}?parseTime=true")
    assert (await asyncio.to_thread(server.read_version, dsn)).text == mysql.version
    await asyncio.to_thread(forget_the_login)
    assert await lane_db.lane(dsn=dsn).read(read_version, budget_s=10) == mysql.version


async def test_a_missing_socket_is_named(lane_db, tmp_path):
    dsn = DSN.parse(f"mysql://u:p@/d?unix_socket={tmp_path}/none")
    with pytest.raises(CannotConnect, match="/none: "):
        await asyncio.to_thread(server.read_version, dsn)
    with pytest.raises(NotCommitted, match="/none: "):
        await lane_db.lane(dsn=dsn).read(read_version, budget_s=10)
