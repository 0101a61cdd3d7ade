"""A platform's database without any node but the tests' own, and one node's parts."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.platform.databases import fresh_platform
from tests.support.platform.deliveries import open_node

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer
    from orbit.server.platform import Platform


@pytest.fixture(scope="module")
def dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """A platform without any node but the test's own."""
    with fresh_platform(mysql) as fresh:
        yield fresh


@pytest.fixture(scope="module")
async def platform(dsn: DSN) -> AsyncIterator[Platform]:
    """One node's parts."""
    node = open_node(dsn)
    yield node
    await node.pool.close()
