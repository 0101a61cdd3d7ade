"""The faults of an embedded run. Each function causes one, and returns only when it is proved to have occurred."""

from __future__ import annotations

import asyncio
import os
import random
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from orbit.mysql.times import DEFAULT_TIMES
from tests.support.chaos import faults
from tests.support.chaos.embedded.world import SIDE
from tests.support.chaos.faults import FIRE_S
from tests.support.chaos.history import UNCONFIRMED
from tests.support.database.admin import disconnect
from tests.support.processes.waiting import is_alive, until
from tests.support.receiver.fixtures.embedded import node_of
from tests.support.receiver.fixtures.process import message
from toxiproxy import DarkLink, DelayCommitOk, Fault, Point

if TYPE_CHECKING:
    from tests.support.chaos.embedded.world import EmbeddedWorld
    from tests.support.chaos.schedule import Planned
    from tests.support.chaos.world import Member
    from tests.support.receiver.fixtures.process import ReceiverProcess

EVERY_S: Final = 3.0
BETWEEN_COMMITS_S: Final = 0.2
"""If every COMMIT failed, no result would arrive."""

_NODE_ENDED: Final = message("the embedded node has ended")
_NODE_RUNS: Final = message("the embedded node runs again")


async def kill_worker(world: EmbeddedWorld, planned: Planned) -> None:
    """A worker dies, and its node must follow."""
    member = _member(world, planned)
    async with member.busy:
        process, node = await _with_node(member)
        process.send(signal.SIGKILL)
        code = await member.ended(process)
        await until(lambda: not is_alive(node))
    assert code == -signal.SIGKILL, f"the worker ended with {code}: {process.noise}"


async def kill_node(world: EmbeddedWorld, planned: Planned) -> None:
    """A node dies, and its worker must start another one."""
    member = _member(world, planned)
    async with member.busy:
        await _replace_node(*await _with_node(member))


async def kill_node_without_mysql(world: EmbeddedWorld, planned: Planned) -> None:
    """A node dies while MySQL is down, so that the first tries to start another one fail."""
    member = _member(world, planned)
    async with member.busy:
        process, node = await _with_node(member)
        async with world.busy[SIDE]:
            control = world.control(SIDE)
            await asyncio.to_thread(control.kill)
            try:
                replacing = asyncio.create_task(_replace_node(process, node))
                await asyncio.sleep(2 + planned.lasts_s)
            finally:
                await asyncio.to_thread(control.start)
        await replacing


async def end_group(world: EmbeddedWorld, planned: Planned) -> None:
    """Every process of a worker gets SIGTERM at once, as from systemd. The node must outlast the drain."""
    member = _member(world, planned)
    async with member.busy, world.busy[SIDE]:
        process, node = await _with_node(member)
        os.killpg(process.pid, signal.SIGTERM)
        os.kill(node, signal.SIGTERM)  # it has a group of its own
        await _drained(world, member, process)


async def restart_one_by_one(world: EmbeddedWorld, _: Planned) -> None:
    """A deploy: each worker is stopped in order, and the next one when its successor works."""
    for member in world.members:
        async with member.busy:
            async with world.busy[SIDE]:
                process = await member.consuming()
                process.send(signal.SIGTERM)
                await _drained(world, member, process)
            await member.consuming()


async def cut_connections(world: EmbeddedWorld, _: Planned) -> None:
    """MySQL ends all connections of the workers and their nodes."""

    def closed() -> int:
        return sum(len(proxy.journal.at(Point.SERVER_CLOSED)) for proxy in world.proxies[SIDE])

    async with world.busy[SIDE]:
        await world.members[0].consuming()
        before = closed()
        await disconnect(world.receiver_dsn, world.account.user)
        await until(lambda: closed() > before)


async def freeze_connections(world: EmbeddedWorld, planned: Planned) -> None:
    """The cable of one worker is pulled within a transaction. Afterwards, only its new connections work."""
    number = planned.target % len(world.members)
    proxy = world.proxies[SIDE][number]
    async with world.members[number].busy, world.busy[SIDE]:
        await world.members[number].consuming()
        await proxy.arm(DarkLink(after_statement=1)).wait(FIRE_S)
        await asyncio.sleep(3 * planned.lasts_s)
        proxy.heal()
        world.locked_until = time.monotonic() + DEFAULT_TIMES.wait_timeout_s


async def at_commits(make: Callable[[Planned], Fault], world: EmbeddedWorld, planned: Planned) -> None:
    """A worker and its node share a proxy. Repeat a fault until it has left the COMMIT of a result in doubt.

    The workers take turns, because under this light load, the one that sends the outbox stores nearly all results.
    """
    before = _results_in_doubt(world)
    async with asyncio.timeout(FIRE_S):
        while _results_in_doubt(world) == before:
            await faults.at_commit(partial(_at_any_of_the_next, make), world, planned)
            await asyncio.sleep(BETWEEN_COMMITS_S)
            planned = planned._replace(target=planned.target + 1)


def _results_in_doubt(world: EmbeddedWorld) -> int:
    lines = (line for member in world.members for line in member.log())
    return sum(line["message"] == UNCONFIRMED and "event_id" in line for line in lines)


def _at_any_of_the_next(make: Callable[[Planned], Fault], planned: Planned) -> Fault:
    """After a pause, the first COMMIT is nearly always the node's, for a new task."""
    return replace(make(planned), nth=random.randint(1, 8))


def _member(world: EmbeddedWorld, planned: Planned) -> Member:
    return world.members[planned.target % len(world.members)]


async def _with_node(member: Member) -> tuple[ReceiverProcess, int]:
    process = await member.consuming()
    node = node_of(process.pid)
    assert node is not None, "the worker has no node"
    return process, node


async def _replace_node(process: ReceiverProcess, node: int) -> None:
    before = sum(map(_NODE_RUNS, process.log))
    os.kill(node, signal.SIGKILL)
    ends = await process.logged(_NODE_ENDED, count=before + 1, within_s=FIRE_S)
    assert ends[-1]["exit_code"] == -signal.SIGKILL, ends
    await process.logged(_NODE_RUNS, count=before + 1, within_s=FIRE_S)


async def _drained(world: EmbeddedWorld, member: Member, process: ReceiverProcess) -> None:
    """Wait for the end of a worker that has got SIGTERM. Only the locks of a frozen connection excuse a failure."""
    excused = time.monotonic() < world.locked_until
    nodes_lost = sum(map(_NODE_ENDED, process.log))
    code = await member.ended(process)
    assert code == 0 or (excused and code == 1), f"the worker ended with {code}: {process.noise}"
    assert sum(map(_NODE_ENDED, process.log)) == nodes_lost, "the node has not outlasted the drain"


_LOST_ANSWERS: Final = (
    "drop the OK of a COMMIT",
    "replace the OK of a COMMIT by an error",
    "cut before a COMMIT",
    "cut after a COMMIT",
)

CATALOGUE: Final[Mapping[str, Callable[[EmbeddedWorld, Planned], Awaitable[None]]]] = MappingProxyType(
    {
        "kill a worker": kill_worker,
        "kill a worker before the OK of a COMMIT arrives": partial(faults.kill_receiver_at_commit, DelayCommitOk),
        "kill a node": kill_node,
        "kill a node while MySQL is down": kill_node_without_mysql,
        "end a worker's whole group": end_group,
        "restart the workers one by one": restart_one_by_one,
        "cut all connections": cut_connections,
        "freeze a worker's connections": freeze_connections,
        **{name: partial(at_commits, faults.AT_COMMIT[name]) for name in _LOST_ANSWERS},
        "cut within a transaction": partial(faults.at_commit, faults.AT_COMMIT["cut within a transaction"]),
        "kill MySQL": partial(faults.kill_mysql, SIDE),
        "kill MySQL at a COMMIT": partial(faults.kill_mysql_at_commit, SIDE),
        "pause MySQL": partial(faults.pause_mysql, SIDE),
    }
)
