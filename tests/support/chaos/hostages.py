"""Faults that take a worker's lease away while it runs a hostage: a task whose first attempt never ends by itself.

The proof is a second call of that task, which finds out whether anything of the first is still running.
"""

from __future__ import annotations

import asyncio
import signal
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.tasks import TaskState
from orbit.sdk import OrbitClient
from tests.support.chaos.faults import FIRE_S, paused
from tests.support.chaos.orders import HOSTAGE
from tests.support.chaos.work import calls_in, persist, submit
from tests.support.chaos.world import NODES

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping
    from contextlib import AbstractAsyncContextManager

    from tests.support.chaos.faults import Cause
    from tests.support.chaos.history import Call
    from tests.support.chaos.schedule import Planned
    from tests.support.chaos.world import World
    from tests.support.receiver.fixtures.process import ReceiverProcess

    Strike = Callable[[World, int, ReceiverProcess], AbstractAsyncContextManager[None]]

EVERY_S: Final = 10.0
_OVER: Final = {TaskState.SUCCEEDED, TaskState.FAILED, TaskState.NEEDS_REVIEW}


async def with_hostage(strike: Strike, world: World, planned: Planned) -> None:
    """Repeat until it has worked, because another fault can end the first attempt before this one does."""
    async with OrbitClient(world.nodes[0].base_url, world.credentials) as client, asyncio.timeout(FIRE_S):
        while not await _try(strike, world, client, holds_gil=planned.target % 2 == 0):
            pass


async def _try(strike: Strike, world: World, client: OrbitClient, *, holds_gil: bool) -> bool:
    def calls() -> list[Call]:
        return [call for call in calls_in(world.calls_file) if call.key == key]

    async def called(times: int) -> bool:
        while len(calls()) < times and (await persist(lambda: client.get_task(task_id))).state not in _OVER:
            await asyncio.sleep(0.1)
        return len(calls()) >= times

    async with AsyncExitStack() as stack:
        # Any worker can get the task, and none may be told to drain while it has it. So there is one hostage at a time.
        held = [await stack.enter_async_context(AsyncExitStack()) for _ in world.members]
        for one, member in zip(held, world.members, strict=True):
            await one.enter_async_context(member.busy)
        key = f"{HOSTAGE}{len(world.hostages)}"
        world.hostages.append(task_id := await submit(client, 0, long=holds_gil, key=key))
        if not await called(1):
            return False
        first = calls()[0]
        attempts = (await persist(lambda: client.list_attempts(task_id))).attempts
        if [one.attempt_id for one in attempts] != [first.attempt_id]:
            return False
        number = world.member_numbers()[first.worker]
        for other, one in enumerate(held):
            if other not in world.members_of(number % NODES):  # those that are cut off with it cannot drain either
                await one.aclose()
        async with strike(world, number, await world.members[number].consuming()):
            return await called(2)


@asynccontextmanager
async def _kill(world: World, number: int, process: ReceiverProcess) -> AsyncIterator[None]:
    with world.hitting([number]):
        world.kill(process)
        code = await world.members[number].ended(process)
    assert code == -signal.SIGKILL, f"the receiver ended with {code}: {process.noise}"
    yield


@asynccontextmanager
async def _freeze(world: World, number: int, process: ReceiverProcess) -> AsyncIterator[None]:
    """Only the worker stands still. Its children go on."""
    with world.hitting([number]):
        async with paused(process.pid, process.send):
            yield


@asynccontextmanager
async def _cut_off(world: World, number: int, _: ReceiverProcess) -> AsyncIterator[None]:
    """The worker goes on, but its link is silent."""
    node = number % NODES
    with world.hitting(world.members_of(node), lingers=True):
        world.relays[node].dark = True
        try:
            yield
        finally:
            world.relays[node].heal()


CATALOGUE: Final[Mapping[str, Cause]] = MappingProxyType(
    {
        "kill the worker of a hostage": partial(with_hostage, _kill),
        "freeze the worker of a hostage": partial(with_hostage, _freeze),
        "cut off the worker of a hostage": partial(with_hostage, _cut_off),
    }
)
