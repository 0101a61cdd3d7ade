"""The command `orbit` for the tests of this folder."""

import pytest

from tests.support.processes.shell import Shell


@pytest.fixture
def orbit(tmp_path, node, credentials):
    """Runs `orbit` with this test's credential."""
    return Shell(tmp_path, node.base_url, credentials)
