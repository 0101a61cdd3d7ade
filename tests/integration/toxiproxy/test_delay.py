"""The proxy that makes a server seem distant."""

from __future__ import annotations

import asyncio
import time

from tests.support.database.proxied import DEADLINE_S
from toxiproxy import DelayProxy


async def test_requests_arrive_late_and_complete_even_if_the_client_has_closed() -> None:
    received: asyncio.Future[bytes] = asyncio.Future()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readline())
        received.set_result(await reader.read())
        writer.close()

    async with (
        asyncio.timeout(DEADLINE_S),
        await asyncio.start_server(serve, "127.0.0.1", 0) as server,
        DelayProxy(*server.sockets[0].getsockname(), delay_s=0.1) as proxy,
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
        begun = time.monotonic()
        writer.write(b"ping\n")
        assert await reader.readline() == b"ping\n"
        assert time.monotonic() - begun > 0.09

        large = b" ".join(b"%d" % number for number in range(200_000))
        writer.write(large)
        writer.close()
        assert await received == large
