"""A connection for DDL has no time limit for its statements, and still never waits for a server that is gone."""

import asyncio
import socket

import pymysql
import pytest

from orbit.mysql.connection import blocking
from toxiproxy import CutInHandshake, End, MySQLProxy, SilentConnect

pytestmark = pytest.mark.older_mysql


def for_ddl(dsn):
    return blocking.connect(dsn, autocommit=True, row_lock_s=1, metadata_lock_s=1)


@pytest.mark.parametrize("fault", [SilentConnect(), CutInHandshake("login", End.SILENCE)], ids=["greeting", "login"])
async def test_a_silent_handshake_ends(lane_db, monkeypatch, fault):
    monkeypatch.setattr(blocking, "CONNECT_S", 0.3)
    async with MySQLProxy(*lane_db.dsn.hosts[0]) as proxy, asyncio.timeout(30):
        armed = proxy.arm(fault)
        while not armed.fired:  # on a slow machine, an earlier step can miss the limit
            with pytest.raises(pymysql.OperationalError):
                await asyncio.to_thread(for_ddl, lane_db.dsn.with_host("127.0.0.1", proxy.port))


async def test_after_the_login_only_the_kernel_watches_the_link(lane_db):
    def limits():
        with for_ddl(lane_db.dsn) as connection:
            connection.cursor().execute("DO 0")
            link = connection._sock
            return (
                link.gettimeout(),
                link.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE),
                link.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
                link.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT),
            )

    assert await asyncio.to_thread(limits) == (None, 1, 5, 60_000)
