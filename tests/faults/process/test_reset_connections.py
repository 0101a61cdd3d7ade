"""A node ends normally after its idle connections were reset, as a load balancer does."""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from tests.support.platform.nodes import Api, NodeProcess

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
    writer.close()


async def test_sigterm_after_a_reset_of_all_connections(platform_dsn: DSN, credentials: dict[str, Any]) -> None:
    clients: list[asyncio.StreamWriter] = []

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        clients.append(writer)
        from_server, to_server = await asyncio.open_connection(*platform_dsn.hosts[0])
        await asyncio.gather(forward(reader, to_server), forward(from_server, writer))

    async with (
        await asyncio.start_server(relay, "127.0.0.1", 0) as balancer,
        NodeProcess(platform_dsn.with_host(*balancer.sockets[0].getsockname())) as node,
    ):
        async with Api(node.base_url, credentials) as api:
            await asyncio.gather(*(api.subscribe() for _ in range(8)))
        connected = [client for client in clients if not client.is_closing()]
        assert connected
        for client in connected:
            client.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.transport.abort()
            await client.wait_closed()
        assert await node.stop() == 0, node.log
