"""One run: work, faults by the seed's plan, then rest, and the checker's verdict."""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import pymysql
from msgspec import UNSET, Raw
from sqlalchemy.exc import DBAPIError

from orbit.mysql.lane import Lane
from orbit.protocol.http.tasks import Resolution, ResolveTask, TaskState
from orbit.sdk import OrbitClient
from receiver.core.records.outbox.replayed import is_held
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import RowState
from tests.support.chaos import hostages, look, shop, submissions
from tests.support.chaos.checker import ended_by_itself, violations
from tests.support.chaos.faults import CATALOGUE
from tests.support.chaos.history import Children, History, Snapshot, connections_of
from tests.support.chaos.locks import Families
from tests.support.chaos.orders import NOBODY, QUIET
from tests.support.chaos.schedule import Planned, plan
from tests.support.chaos.vices import VICES, vice_of
from tests.support.chaos.work import Handlers, account, attempt_of, calls_in, expected, persist, submit
from tests.support.chaos.world import COMMANDS, IMPATIENT, Server, World
from tests.support.database.admin import sql
from tests.support.processes.waiting import until, wait_until
from tests.support.sdk.runners import running
from toxiproxy import UnfiredFault, UnrecognisedTraffic

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping
    from pathlib import Path
    from typing import Never

    from orbit.mysql.dsn import DSN
    from orbit.protocol.http.history import AttemptRecord
    from tests.support.chaos.faults import Cause

PAUSE_S: Final = 0.2
"""Between two orders."""
LOOK_S: Final = 1.0
DRAIN_S: Final = 300.0
CLOSE_S: Final = 5.0


@dataclass
class Run:
    """What happened in one run."""

    planned: list[Planned]
    say: Callable[[str], None]
    least_tasks: int = 0
    """A slow machine goes on after the faults until it has submitted so many."""
    fired: int = 0
    over: bool = False
    """Whether all faults have fired, and no more work is needed."""
    tasks: list[str] = field(default_factory=list)
    placed: int = 0
    rolled_back: int = 0
    killed: int = 0
    """How many processes of the receivers have ended by SIGKILL."""
    reviewed: set[str] = field(default_factory=set)
    snapshots: list[Snapshot] = field(default_factory=list)
    violations: dict[str, list[str]] = field(default_factory=dict)
    history: History | None = None
    work: dict[str, int] = field(default_factory=dict)
    """See `count_work`."""

    @property
    def right(self) -> bool:
        """Whether every fault has fired and no invariant was violated."""
        return not self.violations and self.fired == len(self.planned)

    def summary(self) -> str:
        """The last line."""
        assert self.history is not None
        history, wrong = self.history, self.violations
        doubts = history.in_doubt()
        facts = {
            "orders": len(history.orders.committed),
            "rolled_back": self.rolled_back,
            "orders_taken_back": len(history.orders.taken_back),
            "their_tasks": len(history.orders.tasks),
            "events": len(history.sent),
            "applied": sum(row.applied for row in history.final.inbox.values()),
            "duplicates": sum(line.message == "event duplicate" for line in history.told),
            "unconfirmed": len(doubts),
            "resolved": len(doubts & history.final.inbox.keys()),
            "taken_back": len(history.taken_back),
            "lost": len(wrong.get("nothing_lost", ())),
            "doubled": len(wrong.get("nothing_doubled", ())),
            "handler_rows": len(history.final.bookings),
            "rows_missing": len(wrong.get("no_row_missing", ())),
            "rows_doubled": len(wrong.get("no_row_doubled", ())),
            "acked_uncommitted": len(wrong.get("acknowledged_is_committed", ())),
            "faults_fired": f"{self.fired}/{len(self.planned)}",
            "receivers_killed": self.killed,
            "calls": len(history.calls),
            "calls_cut_off": sum(call.said is None for call in history.calls),
            "ran_twice": len(wrong.get("only_idempotent_tasks_run_again", ())),
            **self.work,
        }
        if history.children is not None:
            facts |= _facts_of_children(history, history.children)
        return " ".join(f"{name}={value}" for name, value in facts.items())


def _facts_of_children(history: History, children: Children) -> dict[str, int]:
    attempts, calls = history.attempts(), history.calls
    return {
        "children": len({(call.worker, call.process) for call in calls}),
        "unruly_tasks": len({call.key for call in calls if vice_of(call.key)}),
        **Counter(vice.act.__name__ for call in calls if (vice := vice_of(call.key))),
        "attempts_not_hit": sum(not hit for _, _, hit in attempts),
        "ended_by_a_fault": sum(not ended_by_itself(attempt, call) for attempt, call, _ in attempts),
        "overlaps": sum(not call.alone for call in calls),
        "survivors": len(children.survivors),
    }


async def chaos(
    seed: int,
    seconds: float,
    folder: Path,
    say: Callable[[str], None],
    *,
    only: str = "",
    least_tasks: int = 0,
    handler: str = "orm",
    server: Server | None = None,
    beside: str | None = None,
) -> Run:
    """Run everything once, with the faults whose names have `only`. `say` gets lines for people, `folder` the logs."""
    planned = plan(seed, seconds, [name for name in CATALOGUE if only in name])
    if handler in COMMANDS:
        planned += plan(seed, seconds, [name for name in submissions.CATALOGUE if only in name], submissions.EVERY_S)
    if handler == "processes":
        planned += plan(seed, seconds, [name for name in hostages.CATALOGUE if only in name], hostages.EVERY_S)
    if not planned:
        raise ValueError(f"no fault of this run has {only!r} in its name")
    run = Run(sorted(planned), say, least_tasks)
    say(f"seed {seed}, {len(run.planned)} faults planned:")
    for one in run.planned:
        say(f"  {one}")
    world = World(folder, handler, server, beside)
    families = Families(folder) if handler == "processes" else None
    try:
        await _everything(run, Handlers(random.Random(seed), world.calls_file), world, families)
    except (UnfiredFault, UnrecognisedTraffic) as error:
        # The proxies say this at their end.
        if run.history is None:
            raise
        run.violations["every_fault_is_known"] = [str(error)]
    return run


async def _everything(run: Run, handlers: Handlers, world: World, families: Families | None) -> None:
    async with AsyncExitStack() as stack:
        if families is not None:
            stack.push_async_callback(_end, asyncio.create_task(_watch(families)))
        await stack.enter_async_context(world)
        direct = [
            await stack.enter_async_context(OrbitClient(node.base_url, world.credentials)) for node in world.nodes
        ]
        producers = [
            await stack.enter_async_context(OrbitClient(relay.url, world.credentials)) for relay in world.relays
        ]
        async with AsyncExitStack() as workers:
            # The processes of `receiver work` are the only workers, so that their faults hit running tasks.
            for relay in world.relays if world.command == ("consume",) else ():
                client = OrbitClient(relay.url, world.credentials, limits=IMPATIENT)
                await workers.enter_async_context(client)
                await workers.enter_async_context(running(handlers.runner(), client, stop_s=10.0, alone=False))
            looking = asyncio.create_task(_look(run, world))
            reviewing = asyncio.create_task(_review(run, producers[0]))
            producing = [asyncio.create_task(_order(run, world)), asyncio.create_task(_cancel(run, producers[1]))]
            if world.command == COMMANDS["app"]:
                producing.append(asyncio.create_task(_submit_quiet_tasks(run, producers[0])))
            if families is not None:
                await _calm(run, world)
            catalogue = {**CATALOGUE, **submissions.CATALOGUE, **hostages.CATALOGUE}
            await asyncio.gather(*(cause(run, world, one, catalogue) for one in run.planned))
            if world.release is not None:
                await _leave_results_to_new_receiver(world)
            run.say("all faults are over; waiting until everything has come to rest")
            run.over = True
            await asyncio.gather(*producing)
            run.tasks += world.hostages
            await _drain(run, world)
            await _end(looking, reviewing)
        await end_receivers(run, world)
        await asyncio.to_thread(world.save_logs)
        run.snapshots.append(await _snapshot(world))
        orders = await asyncio.to_thread(look.orders, world.receiver_dsn, world.platform_dsn, world.orders_taken_back)
        run.tasks += orders.tasks
        attempts = {task_id: (await direct[0].list_attempts(task_id)).attempts for task_id in run.tasks}
        children = None
        if families is not None:
            await until(families.look)
            records = [one for of_task in attempts.values() for one in of_task]
            started = [attempt_of(one) for one in records if UNSET not in (one.started_at, one.ended_at)]
            children = Children(started, world.hits(), families.survivors, world.killed_at)
        run.history = History(
            orders=orders,
            sent=await asyncio.to_thread(look.sent, world.platform_dsn, world.subscription_id),
            snapshots=run.snapshots,
            taken_back=world.taken_back,
            told=world.told(),
            ended=await asyncio.to_thread(look.ended, world.platform_dsn, world.queue_id),
            accepted=frozenset(run.tasks),
            connections=[one for proxy in world.proxies["receiver"] for one in connections_of(proxy)],
            calls=calls_in(world.calls_file),
            children=children,
        )
        run.violations |= violations(run.history)
        await _account(run, direct[0], attempts)
        await count_work(run, world, world.platform_dsn, [call.worker for call in run.history.calls])


async def _leave_results_to_new_receiver(world: World) -> None:
    """It stands by while a receiver of the release holds results. So stop those for a while, as a deploy does."""
    new, *old = world.members
    for member in old:
        process = await member.consuming()
        member.may_start.clear()
        process.send(signal.SIGTERM)
        await member.ended(process)
    await new.storing()
    for member in old:
        member.may_start.set()


async def count_work(run: Run, world: World, platform: DSN, workers: list[int], *, prefix: str = "") -> None:
    """Count the tasks that their submission has started, and beside a release, what each version has done.

    `workers` has a process id for each call. `prefix` is that of Orbit's tables.
    """
    attempts = await sql(
        platform,
        f"SELECT a.node, a.started_at <=> t.created_at"
        f" FROM {prefix}attempts AS a JOIN {prefix}tasks AS t USING (task_id)",
    )
    run.work["started_at_once"] = sum(at_once for _, at_once in attempts)
    if world.release is not None:
        done = world.release.count_work(world.members, [node for node, _ in attempts], workers)
        run.work |= done
        wrong = [f"{name}=0" for name, count in done.items() if not count]
        if wrong := wrong + world.release.with_wrong_code(world.members):
            run.violations["both_versions_have_worked"] = wrong


async def _end(*tasks: asyncio.Task[Never]) -> None:
    """Cancel these tasks. Raise the exception of one that has failed before."""
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    for task in tasks:
        if not task.cancelled():
            await task


async def _calm(run: Run, world: World) -> None:
    """Wait until tasks have misbehaved in every way. Later, there is nearly always some fault to excuse an attempt."""
    with suppress(TimeoutError):  # the checker says which is missing
        async with asyncio.timeout(DRAIN_S):
            while not {vice_of(call.key) for call in calls_in(world.calls_file)} >= set(VICES):
                await asyncio.sleep(PAUSE_S)
    run.say("tasks have misbehaved in every way; the faults begin")


async def _watch(families: Families) -> Never:
    while True:
        families.look()
        await asyncio.sleep(PAUSE_S)


async def cause(run: Run, world: World, planned: Planned, catalogue: Mapping[str, Cause]) -> None:
    """Cause a fault at its time, and count it if it has fired."""
    await asyncio.sleep(planned.at_s)
    try:
        await catalogue[planned.name](world, planned)
    except (AssertionError, TimeoutError) as error:
        run.say(f"NOT FIRED: {planned.name}: {error}")
    else:
        run.fired += 1
        run.say(f"fired {run.fired}/{len(run.planned)}: {planned.name}")


async def _order(run: Run, world: World) -> None:
    """Be the application until the faults are over. It rolls every fifth order back, and gives up after an error."""
    engine, number = shop.engine_of(world.receiver_dsn), 0
    while not run.over or 2 * (run.placed - len(world.orders_taken_back)) < run.least_tasks:
        number += 1
        commit = number % 5 != 0
        with suppress(DBAPIError):
            await asyncio.to_thread(shop.place, engine, number, commit=commit)
            run.placed += commit
            run.rolled_back += not commit
        await asyncio.sleep(PAUSE_S)


async def _cancel(run: Run, client: OrbitClient) -> None:
    """Submit tasks without the outbox, and cancel them."""
    while not run.over:
        run.tasks.append(task_id := await submit(client, len(run.tasks), handler=NOBODY))
        await persist(lambda task_id=task_id: client.cancel_task(task_id))
        await asyncio.sleep(4 * PAUSE_S)


async def _submit_quiet_tasks(run: Run, client: OrbitClient) -> None:
    """Submit tasks whose results nobody waits for."""
    number = 0
    while not run.over:
        number += 1
        run.tasks.append(await submit(client, number, handler=QUIET, key=f"quiet-{number}"))
        await asyncio.sleep(2 * PAUSE_S)


async def _review(run: Run, client: OrbitClient) -> Never:
    """Decide about tasks that need a person, at once. So a task can have two events within a moment."""
    decision = ResolveTask(outcome=Resolution.SUCCEEDED, evidence=Raw(b'"looked at it"'), result=Raw(b'"reviewed"'))
    while True:
        found = await persist(lambda: client.list_tasks(TaskState.NEEDS_REVIEW))
        for task in found.tasks:
            run.reviewed.add(task.task_id)
            key = f"review-{task.task_id}"
            await persist(lambda key=key, task_id=task.task_id: client.resolve_task(key, task_id, decision))
        await asyncio.sleep(PAUSE_S)


async def _look(run: Run, world: World) -> Never:
    """Take snapshots all the time."""
    while True:
        with suppress(pymysql.MySQLError):
            run.snapshots.append(await _snapshot(world))
        await asyncio.sleep(LOOK_S)


async def _snapshot(world: World) -> Snapshot:
    return await asyncio.to_thread(
        look.snapshot, world.receiver_dsn, world.platform_dsn, world.subscription_id, shop=True
    )


async def _drain(run: Run, world: World) -> None:
    """Wait until every task has ended and every event is acknowledged and stored. What is not is a violation.

    Orders come by the clock, so a busy machine has a long backlog here. The time limit begins again with each progress.
    """
    most_acknowledged = 0
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_S) as limit:
            while True:
                look_began = time.monotonic()
                await release_held_tasks(world.receiver_dsn, world.queue_id)
                # In this order: each result in the snapshot has left its next task in the outbox, or in Orbit.
                now = await _snapshot(world)
                unsubmitted = await asyncio.to_thread(look.unsubmitted, world.receiver_dsn)
                tasks = await asyncio.to_thread(look.orders, world.receiver_dsn, world.platform_dsn, set())
                ended = await asyncio.to_thread(look.ended, world.platform_dsn, world.queue_id)
                sent = await asyncio.to_thread(look.sent, world.platform_dsn, world.subscription_id)
                states = {state for _, state in ended.values()}
                over = ended.keys() >= {*run.tasks, *tasks.tasks} and TaskState.NEEDS_REVIEW not in states
                if over and not unsubmitted and now.acknowledged.intersection(now.inbox) >= sent.keys():
                    return
                if len(now.acknowledged) > most_acknowledged:
                    most_acknowledged = len(now.acknowledged)
                    limit.reschedule(asyncio.get_running_loop().time() + DRAIN_S)
                # A look reads all rows, in the process that also serves the proxies. Leave them most of its time.
                await asyncio.sleep(max(0.5, 3 * (time.monotonic() - look_began)))


async def release_held_tasks(dsn: DSN, queue_id: str) -> None:
    """Do as an operator is told to if a restore has lost a follow-up task before it was sent. A replay holds those."""
    async with Lane(dsn, name="operator") as lane:
        outbox = Outbox(lane, queue_id)
        async for page in outbox.pages(RowState.REFUSED):
            await outbox.retry([entry for entry in page if is_held(entry.reason)])


async def end_receivers(run: Run, world: World, also_allowed: Collection[int] = ()) -> None:
    """End the receivers as an operator does. Nothing may be left open. Earlier ones may have `also_allowed` codes."""
    for member in world.members:
        process = await member.consuming()
        member.stop()
        process.send(signal.SIGTERM)
        if (code := await member.ended(process)) != 0:
            run.violations.setdefault("ends_in_order", []).append(f"a receiver ended with {code}: {process.noise}")
        for ended, code in member.runs:
            run.killed += code == -signal.SIGKILL
            if code not in {0, -signal.SIGKILL, *also_allowed} and any(map(member.started, ended.log)):
                run.violations.setdefault("ends_in_order", []).append(f"a receiver ended by itself: {ended.noise}")
        # The faults are outages, kills and short freezes. None of them is a hang.
        for line in member.log():
            if line["message"] in {"restart needed", "the embedded node hangs"}:
                run.violations.setdefault("no_restart_without_a_hang", []).append(str(line))
    left: list[str] = []

    def nothing_open() -> bool:
        left[:] = look.open_transactions(world.receiver_dsn)
        return not left

    try:
        # A server needs a moment to notice that a client has gone.
        await asyncio.to_thread(wait_until, nothing_open, "no open transactions", deadline_s=CLOSE_S)
    except AssertionError:
        run.violations["nothing_left_open"] = left


async def _account(run: Run, client: OrbitClient, attempts: dict[str, list[AttemptRecord]]) -> None:
    """Check the calls of the workers against the platform's attempts."""
    assert run.history is not None
    try:
        account(run.history.calls, [one for of_task in attempts.values() for one in of_task])
        for task_id, of_task in attempts.items():
            found = await client.get_task(task_id)
            state = TaskState.NEEDS_REVIEW if task_id in run.reviewed else found.state
            if state is not TaskState.CANCELLED:
                assert state is expected(found, of_task), f"task {task_id} was {state}: {of_task}"
    except AssertionError as error:
        run.violations["calls_are_accounted_for"] = [str(error)]
