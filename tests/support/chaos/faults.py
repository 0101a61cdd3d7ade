"""The catalogue of faults. Each function causes one, and returns only when it has been proved to have occurred."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Literal, TypeVar

import pymysql

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.sandbox.mysql.server import admin_cursor
from receiver.core.records.outbox.identity import RowName
from receiver.core.restore.fence import Fence
from tests.support.chaos import look
from tests.support.chaos.world import NODES, RECEIVERS, RESTART_S
from tests.support.database.dump import dump, events_in, restore
from tests.support.database.lanes import PATIENT
from toxiproxy import (
    CutAfterCommit,
    CutAfterStatement,
    CutAtFrame,
    CutBeforeCommit,
    DelayCommitOk,
    DropCommitOk,
    DropFrame,
    DropReply,
    End,
    Fault,
    HoldCommit,
    HoldFrame,
    RepeatFrame,
    ReplaceCommitOk,
)

if TYPE_CHECKING:
    from tests.support.chaos.schedule import Planned
    from tests.support.chaos.world import World

T = TypeVar("T")
Cause = Callable[["World", "Planned"], Awaitable[None]]
FIRE_S: Final = 300.0
"""There is work until every fault has fired. This is the deadline of a machine that does nothing any more."""
PAUSED: Final = "T"


async def at_commit(make: Callable[[Planned], Fault], world: World, planned: Planned) -> None:
    """A fault between a receiver and its MySQL."""
    member = _of(world.members, planned)
    async with member.busy:
        # A receiver that starts makes a test COMMIT, which would be hit instead of an event.
        await member.consuming()
        await _of(world.proxies["receiver"], planned).arm(make(planned)).wait(FIRE_S)


async def at_node_commit(make: Callable[[Planned], Fault], world: World, planned: Planned) -> None:
    """A fault between a node and its MySQL."""
    with world.hitting(lingers=True):
        await _of(world.proxies["platform"], planned).arm(make(planned)).wait(FIRE_S)


async def at_frame(make: Callable[[Planned], Fault], world: World, planned: Planned) -> None:
    """A fault of a WebSocket relay."""
    with world.hitting(world.members_of(planned.target % NODES), lingers=True):
        await _of(world.relays, planned).arm(make(planned)).wait(FIRE_S)


async def kill_receiver(which: signal.Signals, world: World, planned: Planned) -> None:
    """A receiver gets a signal that ends it. The exit code is the proof."""
    member = _of(world.members, planned)
    async with member.busy:
        process = await member.consuming()
        with world.hitting([planned.target % RECEIVERS]):
            world.kill(process, which)
            code = await member.ended(process)
    assert code == (0 if which is signal.SIGTERM else -which), f"the receiver ended with {code}: {process.noise}"


async def kill_receiver_at_commit(
    make: Callable[[asyncio.Event], HoldCommit | DelayCommitOk], world: World, planned: Planned
) -> None:
    """A receiver dies while its COMMIT, or the answer to it, is under way."""
    member, proxy = _of(world.members, planned), _of(world.proxies["receiver"], planned)
    async with member.busy:
        release = asyncio.Event()
        # If every process died at its first COMMIT, nothing would ever be acknowledged.
        process = await member.storing()
        await proxy.arm(make(release)).wait(FIRE_S)
        with world.hitting([planned.target % RECEIVERS]):
            world.kill(process)
            code = await member.ended(process)
        release.set()
    assert code == -signal.SIGKILL, f"the receiver ended with {code}: {process.noise}"


async def pause_receiver(world: World, planned: Planned) -> None:
    """A receiver hangs, and then continues as if nothing had happened."""
    member = _of(world.members, planned)
    async with member.busy:
        process = await member.consuming()
        with world.hitting([planned.target % RECEIVERS]):
            async with paused(process.pid, process.send):
                await asyncio.sleep(planned.lasts_s)


async def kill_node(world: World, planned: Planned) -> None:
    """A node dies, and is started again."""
    number = planned.target % len(world.nodes)
    async with world.busy[f"node {number}"]:
        code = await world.nodes[number].kill()
        await asyncio.sleep(planned.lasts_s)
        async with asyncio.timeout(FIRE_S):
            while not await _started(world, number):
                await asyncio.sleep(RESTART_S)
    assert code == -signal.SIGKILL, f"the node ended with {code}"


async def pause_node(world: World, planned: Planned) -> None:
    """A node hangs."""
    number = planned.target % len(world.nodes)
    async with world.busy[f"node {number}"]:
        node = world.nodes[number]
        async with paused(node.pid, node.send):
            await asyncio.sleep(planned.lasts_s)


async def kill_mysql(side: str, world: World, planned: Planned) -> None:
    """A database server dies, and recovers from its logs."""
    async with world.busy[side]:
        control = world.control(side)
        before = control.pid
        await asyncio.to_thread(control.kill)
        assert before is not None
        assert not Path(f"/proc/{before}").exists(), "mysqld has survived SIGKILL"
        await asyncio.sleep(planned.lasts_s)
        await asyncio.to_thread(control.start)
        if side == "receiver" and world.taken_back:
            # A receiver that has not yet seen the end of the restore stays paused, because what was written before the
            # restart could now be part of a dump. The manual tells the operator to repeat the replay.
            await _declare_restore_over(world)


async def kill_mysql_at_commit(side: str, world: World, planned: Planned) -> None:
    """A database server dies at the moment when it gets a COMMIT."""
    release = asyncio.Event()
    await _of(world.proxies[side], planned).arm(HoldCommit(release)).wait(FIRE_S)
    release.set()
    await kill_mysql(side, world, planned)


async def pause_mysql(side: str, world: World, planned: Planned) -> None:
    """A database server hangs, with open sockets."""
    async with world.busy[side]:
        control = world.control(side)
        assert control.pid is not None
        await asyncio.to_thread(control.pause)
        try:
            assert _state(control.pid) == PAUSED
            await asyncio.sleep(planned.lasts_s)
        finally:
            await asyncio.to_thread(control.resume)


async def go_back(world: World, planned: Planned) -> None:
    """All tables of the receivers return to an earlier state. The proof is an acknowledged event that is gone."""
    dsn = world.receiver_dsn
    async with world.busy["receiver"], asyncio.timeout(FIRE_S):
        earlier = await asyncio.to_thread(dump, dsn)
        later: frozenset[str] = frozenset()
        while not later:
            await asyncio.sleep(planned.lasts_s)
            with suppress(pymysql.MySQLError):  # the platform's MySQL is away
                now = await asyncio.to_thread(look.snapshot, dsn, world.platform_dsn, world.subscription_id)
                later = now.acknowledged.intersection(now.inbox) - events_in(earlier)
        replaced = await asyncio.to_thread(restore, dsn, earlier)
        world.taken_back.update(events_in(replaced) - events_in(earlier))
        world.orders_taken_back.update(number for (number,) in set(replaced["placed"]) - set(earlier["placed"]))
        assert later - events_in(await asyncio.to_thread(dump, dsn)), "no acknowledged event is gone"
        await asyncio.to_thread(_put_back_rows_of_orders, dsn, replaced["receiver_outbox"])
        # The receivers cannot know that all tables went back at once, so a person says that the restore is over.
        await _declare_restore_over(world)


def _put_back_rows_of_orders(dsn: DSN, rows: Sequence[tuple]) -> None:
    """Stand in for the operator who would accept their results. The rows of follow-up tasks stay lost."""
    with admin_cursor(dsn) as cursor:
        for *columns, row_id in rows:
            if not RowName("", row_id).follows_result:
                cursor.execute("INSERT IGNORE INTO receiver_outbox VALUES %s", ((*columns, row_id),))


async def _declare_restore_over(world: World) -> None:
    """Do what a replay does first, and leave the missing events to the receivers."""
    async with Lane(world.receiver_dsn, PATIENT, name="operator") as lane:
        scope = {"consumer_name": look.NAME, "queue_id": world.queue_id}
        await Fence(scope, has_handler=False).resume(lane)


async def of_platform(cause: Cause, world: World, planned: Planned) -> None:
    """A fault of a node or its MySQL. It can reach every worker, because the nodes wait for each other's locks."""
    with world.hitting(lingers=True):
        await cause(world, planned)


def _of(several: Sequence[T], planned: Planned) -> T:
    """The one that the plan has chosen."""
    return several[planned.target % len(several)]


async def _started(world: World, number: int) -> bool:
    try:
        await world.nodes[number].start()
    except AssertionError:  # its database is away
        return False
    return True


@asynccontextmanager
async def paused(pid: int, send: Callable[[signal.Signals], None]) -> AsyncIterator[None]:
    """The process stands still meanwhile."""
    send(signal.SIGSTOP)
    try:
        async with asyncio.timeout(FIRE_S):
            while _state(pid) != PAUSED:
                await asyncio.sleep(0.01)
        yield
    finally:
        send(signal.SIGCONT)


def _state(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def _end(planned: Planned) -> End:
    return (End.RST, End.FIN)[planned.target % 2]


AT_COMMIT: Final[Mapping[str, Callable[[Planned], Fault]]] = {
    "drop the OK of a COMMIT": lambda planned: DropCommitOk(_end(planned)),
    "cut before a COMMIT": lambda planned: CutBeforeCommit(_end(planned)),
    "cut after a COMMIT": lambda _: CutAfterCommit(),
    "hold a COMMIT": lambda planned: HoldCommit(planned.lasts_s * 2),
    "delay the OK of a COMMIT": lambda planned: DelayCommitOk(planned.lasts_s * 2),
    "replace the OK of a COMMIT by an error": lambda _: ReplaceCommitOk(1180),
    "cut within a transaction": lambda planned: CutAfterStatement(1, _end(planned)),
}


def _lost_answer(command: str, _: Planned) -> Fault:
    return DropFrame("ack", answers=command)


def _cut_around(command: str, planned: Planned) -> Fault:
    when: Literal["before", "after"] = "before" if planned.target < 3 else "after"
    return CutAtFrame(command, direction="client", when=when, end=_end(planned))


_COMMANDS: Final = ("event.ack", "consumer.capacity", "task.start", "task.finish", "task.renew", "worker.capacity")
_FRAMES: Final[Mapping[str, Callable[[Planned], Fault]]] = {
    "lose a delivery": lambda _: DropFrame("event.deliver"),
    "hold a delivery": lambda planned: HoldFrame("event.deliver", until=planned.lasts_s),
    "repeat a delivery": lambda _: RepeatFrame("event.deliver"),
    "repeat an assignment": lambda _: RepeatFrame("task.assign"),
    "repeat an answer": lambda _: RepeatFrame("ack"),
    "repeat a request": lambda planned: RepeatFrame(_COMMANDS[planned.target], "client"),
    "lose the answer to a submission or decision": lambda planned: DropReply("POST", _end(planned)),
    "cut before an assignment": lambda planned: CutAtFrame("task.assign", end=_end(planned)),
    **{f"lose the answer to {one}": partial(_lost_answer, one) for one in _COMMANDS},
    **{f"cut before or after {one}": partial(_cut_around, one) for one in _COMMANDS},
}

CATALOGUE: Final[Mapping[str, Cause]] = MappingProxyType(
    {
        **{f"{name} of the receivers": partial(at_commit, make) for name, make in AT_COMMIT.items()},
        **{f"{name} of the platform": partial(at_node_commit, make) for name, make in AT_COMMIT.items()},
        **{name: partial(at_frame, make) for name, make in _FRAMES.items()},
        "kill a receiver": partial(kill_receiver, signal.SIGKILL),
        "kill another receiver": partial(kill_receiver, signal.SIGKILL),
        "kill a receiver before its COMMIT arrives": partial(kill_receiver_at_commit, HoldCommit),
        "kill a receiver before the OK of its COMMIT arrives": partial(kill_receiver_at_commit, DelayCommitOk),
        "end a receiver": partial(kill_receiver, signal.SIGTERM),
        "pause a receiver": pause_receiver,
        "kill a node": partial(of_platform, kill_node),
        "pause a node": partial(of_platform, pause_node),
        "kill the receivers' MySQL": partial(kill_mysql, "receiver"),
        "kill the receivers' MySQL at a COMMIT": partial(kill_mysql_at_commit, "receiver"),
        "pause the receivers' MySQL": partial(pause_mysql, "receiver"),
        "the receiver's database goes back to an earlier state": go_back,
        "kill the platform's MySQL": partial(of_platform, partial(kill_mysql, "platform")),
        "kill the platform's MySQL at a COMMIT": partial(of_platform, partial(kill_mysql_at_commit, "platform")),
        "pause the platform's MySQL": partial(of_platform, partial(pause_mysql, "platform")),
    }
)
