"""A cancelled call frees its connection, at whatever moment it is cancelled."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

import pytest

from orbit.sdk import Credentials, OrbitClient, Secret
from orbit.sdk.http.transport import CONNECTIONS

pytestmark = pytest.mark.lowest


async def test_all_connections_can_be_used_after_calls_were_cancelled() -> None:
    asked: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    serving: list[asyncio.Task[None]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError):
            while await reader.readuntil(b"\r\n\r\n"):
                asked.put_nowait(writer)

    server = await asyncio.start_server(lambda *ends: serving.append(asyncio.create_task(serve(*ends))), "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, asyncio.timeout(20):
        async with OrbitClient(url, Credentials(queue_id="a" * 32, token=Secret("t" * 43))) as client:
            # Waiting calls are cancelled just before, while and after they get the places of other cancelled calls.
            for turns in range(5):
                calls = [asyncio.create_task(client.list_queues()) for _ in range(2 * CONNECTIONS)]
                for _ in range(CONNECTIONS):
                    await asked.get()
                for call in calls[:CONNECTIONS]:
                    call.cancel()
                for _ in range(turns):
                    await asyncio.sleep(0)
                for call in calls[CONNECTIONS:]:
                    call.cancel()
                await asyncio.wait(calls)
                assert all(call.cancelled() for call in calls)

            calls = [asyncio.create_task(client.list_queues()) for _ in range(CONNECTIONS)]
            for writer in [await asked.get() for _ in calls]:
                writer.write(b'HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\n{"queues":[]}')
            assert [len(page.queues) for page in await asyncio.gather(*calls)] == [0] * CONNECTIONS
        await asyncio.gather(*serving)  # no socket stays open
