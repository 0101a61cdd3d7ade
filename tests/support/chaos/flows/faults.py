"""The faults of a run with flows. Each function causes one, and returns only when it is proved to have occurred."""

from __future__ import annotations

import asyncio
import signal
from contextlib import AsyncExitStack
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from tests.support.chaos import faults
from tests.support.chaos.embedded import faults as embedded
from tests.support.chaos.embedded.world import SIDE
from tests.support.database.admin import sql
from tests.support.database.dump import dump, restore
from tests.support.receiver.fixtures.commands import ran
from toxiproxy import HoldCommit

if TYPE_CHECKING:
    from tests.support.chaos.flows.world import FlowsWorld
    from tests.support.chaos.schedule import Planned

EVERY_S: Final = 3.0
RESTORE: Final = "restore a backup"
_LOST_ENDS: Final = 40
"""A restore takes back at least so many."""


async def restore_backup(world: FlowsWorld, _: Planned) -> None:
    """Take a backup while everything works, and later restore it as the manual says."""
    dsn = world.receiver_dsn
    async with AsyncExitStack() as stack, asyncio.timeout(faults.FIRE_S):
        for lock in (*(member.busy for member in world.members), world.busy[SIDE]):
            await stack.enter_async_context(lock)
        backup = await asyncio.to_thread(dump, dsn)
        while (await sql(dsn, "SELECT COUNT(*) FROM ends"))[0][0] < len(backup["ends"]) + _LOST_ENDS:
            await asyncio.sleep(0.2)
        for lock in (world.person, world.application):
            await stack.enter_async_context(lock)
        for member in world.members:
            stack.callback(member.may_start.set)
            process = await member.consuming()
            member.may_start.clear()
            process.send(signal.SIGKILL)
            await member.ended(process)
        # The children and nodes of the workers have ended once the account has no session left.
        while await sql(dsn, "SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = %s", world.account.user):
            await asyncio.sleep(0.2)
        if world.separate:
            del backup["calls"], backup["repaired"]  # Orbit remembers these, and runs no task again
        replaced = await asyncio.to_thread(restore, dsn, backup)
        lost = set(replaced["ends"]) - set(await sql(dsn, "SELECT * FROM ends"))
        assert len(lost) >= _LOST_ENDS, "the restore has not taken back the ends"
        world.ends_taken_back |= {step for _, step, _ in lost}
        if world.separate:
            replayed = await ran.one("replay", "--missing", "--accept-lost-rows", variables=world.variables)
            assert replayed.code == 0, replayed


CATALOGUE: Final = MappingProxyType(
    {
        RESTORE: restore_backup,
        "kill a worker": partial(faults.kill_receiver, signal.SIGKILL),
        "kill a worker before a COMMIT arrives": partial(faults.kill_receiver_at_commit, HoldCommit),
        **{
            name: embedded.CATALOGUE[name]
            for name in (
                "kill a worker before the OK of a COMMIT arrives",
                "cut all connections",
                "drop the OK of a COMMIT",
                "replace the OK of a COMMIT by an error",
                "cut before a COMMIT",
                "cut after a COMMIT",
                "kill MySQL at a COMMIT",
            )
        },
    }
)
