"""What somebody on the way to a MySQL server can read."""

import asyncio
from contextlib import asynccontextmanager, suppress

ELSEWHERE = "127.1"
"""The system reads it as 127.0.0.1. To us it is a host name, which could be that of any machine."""

_TLS_REQUEST_BYTES = 36
_TLS_HANDSHAKE = b"\x16\x03"


def is_encrypted(sent):
    """Whether a client has sent nothing but its request for TLS before the handshake."""
    return _TLS_HANDSHAKE.startswith(sent[_TLS_REQUEST_BYTES:][:2])


@asynccontextmanager
async def wiretap(dsn):
    """Yield a DSN that leads to the same server as to another machine, and what each of its clients has sent."""
    connections, writers = [], []

    async def copy(reader, writer, record):
        with suppress(OSError):
            while data := await reader.read(65536):
                record += data
                writer.write(data)
        writer.close()

    async def accepted(reader, writer):
        connections.append(sent := bytearray())
        back, forth = await asyncio.open_connection(*dsn.hosts[0])
        writers.extend((writer, forth))
        await asyncio.gather(copy(reader, forth, sent), copy(back, writer, bytearray()))

    async with await asyncio.start_server(accepted, "127.0.0.1") as server:
        try:
            yield dsn.with_host(ELSEWHERE, server.sockets[0].getsockname()[1]), connections
        finally:
            for writer in writers:
                writer.close()
