"""What can happen to a primary. Each step waits until events are stored again, and asserts that the primary changed."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.database.group import Member
    from tests.support.failover.scene import Scene


async def follow(scene: Scene) -> Member:
    """Wait for another primary. Return the old one."""
    old = scene.primary
    scene.primary = await asyncio.to_thread(scene.group.primary, but=old)
    assert scene.primary is not old
    return old


@asynccontextmanager
async def killed(scene: Scene) -> AsyncIterator[None]:
    """Kill the primary with SIGKILL, and do what is inside before there is a new one."""
    async with scene.measured("the primary is killed"):
        await asyncio.to_thread(scene.primary.control.kill)
        yield
        await follow(scene)


async def back(member: Member) -> None:
    """Start a killed server again. It joins the group by itself."""
    await asyncio.to_thread(member.control.start)
    await asyncio.to_thread(member.until, "ONLINE", "SECONDARY")


async def cut_off(scene: Scene) -> None:
    """Cut the primary off from the other members. It still answers clients, and believes that it is the primary."""
    with scene.group.cut() as cut:
        assert cut is scene.primary
        async with scene.measured("the primary is cut off"):
            await follow(scene)
        assert await asyncio.to_thread(lambda: (cut.state, cut.read_only)) == (("ONLINE", "PRIMARY"), False)
    await asyncio.to_thread(cut.until, "ONLINE", "SECONDARY")
    await scene.flows()


async def switched(scene: Scene, new: Member) -> None:
    """Make another member the primary, as an administrator does before a maintenance."""
    async with scene.measured("another member is made the primary"):
        await asyncio.to_thread(new.sql, "SELECT group_replication_set_as_primary(@@server_uuid)")
        await follow(scene)


async def restarted(scene: Scene) -> None:
    """Restart one member after the other, the primary last."""
    async with scene.measured("all members are restarted"):
        for member in sorted(scene.group.members, key=lambda one: one is scene.primary):
            await asyncio.to_thread(member.control.stop)
            if member is scene.primary:
                await follow(scene)
            await back(member)
