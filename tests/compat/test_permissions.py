"""The clients of each release decode a task whose payload is withheld."""

import asyncio

from orbit.server.services.access import Permission
from tests.compat.releases import PROGRAMS
from tests.support.platform.clients import saved
from tests.support.platform.nodes import fresh_credentials


async def test_released_sdk_without_the_permission_to_read(release, node, platform_dsn, tmp_path):
    permissions = [one for one in Permission if one is not Permission.TASKS_READ]
    path = tmp_path / "credentials.json"
    saved(path, await fresh_credentials(platform_dsn, permissions=permissions))
    environ = {"ORBIT_URL": node.base_url, "ORBIT_CREDENTIALS_FILE": str(path)}
    assert await asyncio.to_thread(release.run, environ, PROGRAMS / "without_read.py") == "17 null null null\n"
