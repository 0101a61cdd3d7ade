"""One node's parts, without a sweeper."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.platform.deliveries import open_node

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN
    from orbit.server.platform import Platform


@pytest.fixture(scope="module")
async def platform(platform_dsn: DSN) -> AsyncIterator[Platform]:
    """One node's parts."""
    node = open_node(platform_dsn)
    yield node
    await node.pool.close()
