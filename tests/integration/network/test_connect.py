"""Connections to a name with several addresses, with real sockets."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.connection.blocking import connect as connect_blocking
from orbit.protocol.json.values import Secret
from orbit.sdk import Credentials, OrbitClient
from orbit.sdk.errors import InvalidResponse
from tests.support.database.lanes import COUNT
from tests.support.wire.dark import dark_first

if TYPE_CHECKING:
    from tests.support.database.lanes import LaneDatabase

TOKEN = Secret("x" * 32)


async def test_http_and_websocket_try_the_second_address(monkeypatch: pytest.MonkeyPatch) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    url = f"http://localhost:{port}"
    async with server, OrbitClient(url, Credentials(queue_id="a" * 32, token=TOKEN)) as client:
        with dark_first(monkeypatch, port):
            with pytest.raises(InvalidResponse, match="status 404"):
                await client.get_task("b" * 32)
            with pytest.raises(InvalidResponse, match="status 404"):
                await client.open_channel("/v1/events", "pulse.events.v1")


async def test_mysql_tries_the_second_address(lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    ((_, port),) = lane_db.dsn.hosts
    named = lane_db.dsn.with_host("localhost", port)
    with dark_first(monkeypatch, port, dark_port=0):
        assert await lane_db.lane(dsn=named).read(lambda transaction: transaction.fetch(COUNT), budget_s=5) == [(0,)]
        connection = await asyncio.to_thread(connect_blocking, named, autocommit=True, row_lock_s=1, metadata_lock_s=1)
        assert connection.open
        await asyncio.to_thread(connection.close)
