"""The faults of a run with imports. Each function causes one, and returns only when it is proved to have occurred.

Each fault has an import of its own, which it hits at a known step. The other imports are hit wherever they are.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from tests.support.chaos import faults
from tests.support.chaos.embedded.world import SIDE
from tests.support.chaos.faults import FIRE_S
from tests.support.database.dump import dump, restore
from tests.support.django_once.site import KINDS, frozen
from tests.support.processes.waiting import eventually

if TYPE_CHECKING:
    from tests.support.chaos.imports.world import ImportsWorld
    from tests.support.chaos.schedule import Planned
    from tests.support.chaos.world import Member
    from toxiproxy import Fault

EVERY_S: Final = 6.0


class Victim:
    """The import that a fault hits. The plan chooses its kind of task, and the step."""

    def __init__(self, world: ImportsWorld, planned: Planned) -> None:
        self._world, self.planned = world, planned
        self.name = world.new_name(KINDS[planned.target % len(KINDS)])
        self.step = round(50 * planned.lasts_s)
        self.point = f"{self.name}.{self.step}"
        self.next_point = f"{self.name}.{self.step + 1}"

    @asynccontextmanager
    async def held_at(self, point: str) -> AsyncIterator[int]:
        """Send the import, and let it wait at this point until the block ends. Yield its worker's pid."""
        with self._world.points.holding(point):
            await self._world.send(self.name, step_s=0)
            yield await self._world.points.reached(point)


async def kill_worker(suffix: str, world: ImportsWorld, victim: Victim) -> None:
    """A worker dies within a step, or just after its COMMIT."""
    async with victim.held_at(victim.point + suffix) as pid:
        await _end(world.members[world.member_numbers()[pid]], signal.SIGKILL)


async def freeze_worker(world: ImportsWorld, victim: Victim) -> None:
    """A worker stands still within a step until the other one has taken that over, and then goes on."""
    with ExitStack() as freeze:
        async with victim.held_at(victim.point) as pid:
            freeze.enter_context(frozen(pid))
        assert await world.points.reached(victim.next_point) != pid, "the frozen worker has gone on"


async def deploy(world: ImportsWorld, victim: Victim) -> None:
    """Each worker is stopped in order, and the next one when its successor works."""
    first = await _give_way(world, victim)
    await first.consuming()
    for member in world.members:
        if member is not first:
            await _end(member, signal.SIGTERM)


async def outlast_retention(world: ImportsWorld, victim: Victim) -> None:
    """An import gives way, and then waits until a later task has lost its receipt. After a crash, it needs its own."""
    later = f"after-{victim.name}"
    receipts = partial(world.site.column, "SELECT step FROM receiver_receipts WHERE celery_id = %s", later)
    with world.points.holding(victim.next_point):
        await _give_way(world, victim)
        async with world.busy[SIDE]:
            await world.site.send(f"whole.apply_async(({later!r},), task_id={later!r})")
        await eventually(receipts, within_s=FIRE_S)
        await eventually(receipts, [].__eq__, within_s=FIRE_S)
        world.points.order("crash", victim.next_point)
    await world.points.reached(f"{victim.next_point}.committed")
    assert world.points.has_fired("crash", victim.next_point), "the import has not crashed"


async def restore_backup(world: ImportsWorld, victim: Victim) -> None:
    """A backup is taken under load. After further steps, the workers are stopped, and it is restored."""
    async with victim.held_at(victim.point):
        backup = await asyncio.to_thread(dump, world.receiver_dsn)
    await world.points.reached(victim.next_point)
    async with world.busy[SIDE]:
        try:
            for member in world.members:
                member.may_start.clear()
            await asyncio.gather(*(_end(member, signal.SIGTERM) for member in world.members))
            await asyncio.to_thread(restore, world.receiver_dsn, backup)
            assert len(await world.site.rows(victim.name)) == victim.step, "no step was taken back"
        finally:
            for member in world.members:
                member.may_start.set()


async def at_commit(make: Callable[[Planned], Fault], world: ImportsWorld, victim: Victim) -> None:
    """Only the connections of tasks pass the proxy, so this hits a step."""
    async with victim.held_at(victim.point) as pid:
        armed = world.proxies[SIDE][world.member_numbers()[pid]].arm(make(victim.planned))
    await armed.wait(FIRE_S)


async def kill_mysql(world: ImportsWorld, victim: Victim) -> None:
    """MySQL dies within a step, and recovers from its logs."""
    async with victim.held_at(victim.point):
        await faults.kill_mysql(SIDE, world, victim.planned)
    await world.points.reached(victim.next_point)
    assert len(world.points.workers_at(victim.point)) > 1, "the step was not repeated"


async def _give_way(world: ImportsWorld, victim: Victim) -> Member:
    """Stop the worker of an import, which must go on in another one. Return the stopped member."""
    async with victim.held_at(victim.point) as pid:
        world.points.order("await_sigterm", victim.point)
    member = world.members[world.member_numbers()[pid]]
    await _end(member, signal.SIGTERM)
    assert await world.points.reached(victim.next_point) != pid, "the import has not given way"
    return member


async def _end(member: Member, which: signal.Signals) -> None:
    process = await member.consuming()
    process.send(which)
    code = await member.ended(process)
    assert code == (0 if which is signal.SIGTERM else -which), f"the worker ended with {code}: {process.noise}"


async def _in_turn(
    fault: Callable[[ImportsWorld, Victim], Awaitable[None]], world: ImportsWorld, planned: Planned
) -> None:
    async with world.turn:
        await world.until_all_work()
        await fault(world, Victim(world, planned))


_FAULTS: Final = {
    "kill a worker within a step": partial(kill_worker, ""),
    "kill a worker just after a COMMIT": partial(kill_worker, ".committed"),
    "freeze a worker": freeze_worker,
    "deploy": deploy,
    "outlast the retention": outlast_retention,
    "restore a backup": restore_backup,
    **{name: partial(at_commit, faults.AT_COMMIT[name]) for name in ("drop the OK of a COMMIT", "cut before a COMMIT")},
    "kill MySQL": kill_mysql,
}
CATALOGUE: Final[Mapping[str, Callable[[ImportsWorld, Planned], Awaitable[None]]]] = MappingProxyType(
    {name: partial(_in_turn, fault) for name, fault in _FAULTS.items()}
)
