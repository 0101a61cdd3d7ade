import asyncio

import pytest

from orbit.sdk.http.pool import Pool


class Connection:
    """Like a transport of httpx, it closes its socket before it first waits."""

    def __init__(self, tls):
        self.closed = False

    async def aclose(self):
        self.closed = True
        await asyncio.sleep(0)


async def test_a_cancelled_close_leaves_no_connection_open():
    pool = Pool(Connection, size=2, wait_s=10, idle_s=60)
    async with pool.lend(None) as first, pool.lend(None) as second:
        assert first is not second

    closer = asyncio.create_task(pool.aclose())
    await asyncio.sleep(0)
    assert first.closed != second.closed
    closer.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closer
    assert (first.closed, second.closed) == (True, True)
