"""A real Orbit for the tests of workers and producers.

In the root `conftest.py`:

    pytest_plugins = ["orbit.sandbox.pytest_plugin"]

In a test, with pytest-asyncio or another plugin for coroutines:

    async def test_my_worker(orbit_environ: dict[str, str]) -> None:
        async with OrbitClient.from_environment(orbit_environ) as client:
            ...

The plugin uses the MySQL server in ORBIT_SANDBOX_MYSQL_DSN, or starts one for the test session. All tests share one
queue, so give each test its own handler name.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.sandbox.stack import Sandbox


@pytest.fixture(scope="session")
def orbit_sandbox() -> Iterator[Sandbox]:
    """One Orbit for the whole test session: MySQL, the schema, and one node. Raises SandboxError."""
    # Imported here, so that only tests that use it load the server's libraries.
    from orbit.sandbox.stack import open_sandbox  # see above

    with open_sandbox(os.environ) as sandbox:
        yield sandbox


@pytest.fixture
def orbit_environ(orbit_sandbox: Sandbox) -> dict[str, str]:
    """The environment for `OrbitClient.from_environment` or a process, without any other ORBIT_ variables."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
    return others | orbit_sandbox.exports()
