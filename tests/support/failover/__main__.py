"""`nox -s failover`: everything that can happen to a primary, with figures. It ends with 1 if anything was wrong."""

from __future__ import annotations

import asyncio
import logging
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.database.group import group
from tests.support.failover.front import Front
from tests.support.failover.scene import Scene, check
from tests.support.failover.steps import back, cut_off, follow, killed, restarted, switched

if TYPE_CHECKING:
    from tests.support.database.group import Group, Member


async def all_hosts(members: Group, folder: Path) -> Member:
    """The DSN names all members."""
    async with Scene(members, members.members[0], folder) as scene:
        await cut_off(scene)
        old = scene.primary
        async with killed(scene):
            pass
        await back(old)
        await switched(scene, members.members[0])
        await restarted(scene)
        history = await scene.finish()
    check(history)
    print(f"right: {len(history.sent)} events, each stored once", flush=True)
    return scene.primary


async def one_address(members: Group, primary: Member, folder: Path, *, end: bool) -> Member:
    """The DSN names a proxy, which is turned to the new primary. With `end`, the proxy ends the old connections."""
    async with (
        Front(primary.address) as front,
        Scene(members, primary, folder, route=lambda dsn: dsn.with_host("127.0.0.1", front.port)) as scene,
    ):
        new = next(member for member in members.members if member is not primary)
        async with scene.measured(f"a proxy is turned, {'and ends' if end else 'but keeps'} old connections"):
            await asyncio.to_thread(new.sql, "SELECT group_replication_set_as_primary(@@server_uuid)")
            await follow(scene)
            front.turn(scene.primary.address, end=end)
        history = await scene.finish()
    check(history)
    print(f"right: {len(history.sent)} events, each stored once", flush=True)
    return scene.primary


async def main(members: Group, folder: Path) -> None:
    """Do everything, one after the other."""
    primary = await all_hosts(members, folder)
    for end in (True, False):
        primary = await one_address(members, primary, folder, end=end)


# The worker in this process logs every fault.
logging.getLogger("orbit").addHandler(logging.NullHandler())
with tempfile.TemporaryDirectory(prefix="failover-") as created, group() as started:
    asyncio.run(main(started, Path(created)))
