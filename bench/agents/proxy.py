"""A proxy that delays each request. Arguments: the host and the port of the server."""

from __future__ import annotations

import sys
from typing import Any

import uvloop

from bench.harness.agent import serve
from toxiproxy import DelayProxy


async def main(host: str, port: int) -> None:
    """Forward until stdin closes. There is no delay at first, so that systems start quickly."""
    async with DelayProxy(host, port) as proxy:

        async def address() -> dict[str, Any]:
            return {"host": "127.0.0.1", "port": proxy.port}

        async def delay(seconds: float) -> dict[str, Any]:
            proxy.delay_s = seconds
            return {}

        await serve(address=address, delay=delay)


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], int(sys.argv[2])))
