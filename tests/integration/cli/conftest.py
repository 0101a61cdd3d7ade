"""The command `orbit` for the tests of this folder."""

import pytest

from tests.support.processes.forked_shell import ForkedShell, forking


@pytest.fixture(scope="module")
async def orbit_parent():
    async with forking() as process:
        yield process


@pytest.fixture
def orbit(orbit_parent, tmp_path, node, credentials):
    """Runs `orbit` with this test's credential."""
    return ForkedShell(orbit_parent, tmp_path, node.base_url, credentials)
