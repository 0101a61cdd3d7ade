"""One run with flows: the application and a person at work, faults by the seed's plan, rest, and the verdict."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

import pymysql
from kombu.exceptions import OperationalError
from sqlalchemy.exc import DBAPIError

from orbit.sdk import InvalidRequest
from receiver.celery.running.announcing import CHORD_INCOMPLETE
from receiver.core.records.join_states import chord_join_id
from receiver.core.records.outbox.states import CHECK_LONGEST_S
from tests.support.chaos.flows import app
from tests.support.chaos.flows.checker import LASTING, Call, Facts, Task, violations
from tests.support.chaos.flows.faults import CATALOGUE, EVERY_S
from tests.support.chaos.flows.person import STEP, Person
from tests.support.chaos.flows.plans import flow_of, name_of
from tests.support.chaos.flows.world import FlowsWorld
from tests.support.chaos.history import UNCONFIRMED
from tests.support.chaos.run import DRAIN_S, Run, cause, end_receivers
from tests.support.chaos.schedule import plan
from tests.support.database.admin import sql
from tests.support.receiver.fixtures.commands import ran

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from sqlalchemy import Engine

    from tests.support.chaos.flows.plans import Flow, Step

FLOWS: Final = 200
PAUSE_S: Final = 0.1
"""Between two transactions of the application, until it has sent enough flows. Then only the faults need work."""
BACKLOG: Final = 100
"""The application waits while so much is under way, or a slow machine would never come to rest."""
LOOK_S: Final = 3.0
"""Between two looks of the person."""
PATIENCE_S: Final = 15.0
"""For so long must nothing happen before a missing step counts. A join finds some ends only by its next check."""


@dataclass
class FlowsRun(Run):
    """What happened in one run with flows."""

    flows: list[Flow] = field(default_factory=list)
    facts: Facts | None = None
    decisions: Counter[str] = field(default_factory=Counter)
    unconfirmed: int = 0
    ends_taken_back: int = 0

    def summary(self) -> str:
        """The last line."""
        assert self.facts is not None
        kept = [flow for flow in self.flows if not self.facts.placed.isdisjoint(flow.steps)]
        callbacks = [step.name for flow in kept for step in flow.steps.values() if step.is_callback]
        facts = {
            "flows": len(kept),
            "graphs": sum(flow.canvas is None for flow in kept),
            "steps_succeeded": len(self.facts.values),
            "callbacks": len(callbacks),
            "callbacks_run": sum(name in self.facts.tasks for name in callbacks),
            "flows_named": len(self.facts.named),
            **self.decisions,
            **self.work,
            "ends_taken_back": self.ends_taken_back,
            "unconfirmed": self.unconfirmed,
            "faults_fired": f"{self.fired}/{len(self.planned)}",
            "workers_killed": self.killed,
            "violations": sum(map(len, self.violations.values())),
        }
        return " ".join(f"{name}={value}" for name, value in facts.items())


async def chaos(
    seed: int,
    seconds: float,
    folder: Path,
    say: Callable[[str], None],
    *,
    only: str | None = "",
    separate: bool = False,
    flows: int = FLOWS,
    worker: str = f"{app.__name__}:celery",
    beside: str | None = None,
) -> FlowsRun:
    """Run at least so many flows, with the faults whose names have `only`, or with none for None."""
    run = FlowsRun(plan(seed, seconds, [name for name in CATALOGUE if only is not None and only in name], EVERY_S), say)
    if only and not run.planned:
        raise ValueError(f"no fault of this run has {only!r} in its name")
    orbit = "a separate" if separate else "an embedded"
    say(f"seed {seed}, {len(run.planned)} faults planned for flows, with {orbit} Orbit:")
    for one in run.planned:
        say(f"  {one}")
    async with FlowsWorld(folder, worker, separate=separate, beside=beside) as world:
        try:
            with patch.dict(os.environ, world.variables):  # this process sends Celery's tasks, and reads their states
                await _everything(run, world, seed, flows)
        finally:
            await asyncio.to_thread(world.save_logs)
    return run


async def _everything(run: FlowsRun, world: FlowsWorld, seed: int, flows: int) -> None:
    person = Person(world)
    async with asyncio.TaskGroup() as group:
        group.create_task(_send(run, world, seed, flows))
        group.create_task(_repair(run, world, person))
        await asyncio.gather(*(cause(run, world, one, CATALOGUE) for one in run.planned))
        run.over = True
    run.say("all faults are over; waiting until everything has come to rest")
    await _drain(run, world, person)
    await end_receivers(run, world)
    run.facts = await _facts(run, world)
    run.violations |= violations(run.facts)
    run.decisions, run.ends_taken_back = person.done, len(world.ends_taken_back)
    run.unconfirmed = sum(line.message == UNCONFIRMED for line in world.told())
    if world.release is not None:
        done = world.release.count_work(world.members, nodes=(), workers=())
        run.work = {name: done[name] for name in ("results_old", "results_new")}
        idle = [f"{name}=0" for name, count in run.work.items() if not count]
        if wrong := idle + world.release.with_wrong_code(world.members):
            run.violations["both_versions_have_worked"] = wrong


async def _send(run: FlowsRun, world: FlowsWorld, seed: int, flows: int) -> None:
    """Be the application until the faults are over and enough flows have outlasted them. It repeats nothing."""
    kept = 0
    while not run.over or kept < flows:
        run.flows.append(flow := flow_of(name_of(seed, len(run.flows))))
        for steps in flow.transactions:
            # A graph's second part is refused if its first one is lost.
            with suppress(DBAPIError, OperationalError, pymysql.MySQLError, InvalidRequest):
                async with world.application:
                    await asyncio.to_thread(_place, world.engine, steps)
            await asyncio.sleep(PAUSE_S if kept < flows else 5 * PAUSE_S)
        kept = await _wait_for_room(world)


async def _wait_for_room(world: FlowsWorld) -> int:
    """Wait while MySQL is away or too much is under way, and return the number of flows that the database has."""
    while True:
        with suppress(pymysql.MySQLError):
            if await _under_way(world) < BACKLOG:
                return (await sql(world.receiver_dsn, "SELECT COUNT(*) FROM placed WHERE step LIKE '%.0'"))[0][0]
        await asyncio.sleep(5 * PAUSE_S)


def _place(engine: Engine, steps: list[Step]) -> None:
    with engine.begin() as connection:
        app.place(connection, steps)


async def _repair(run: FlowsRun, world: FlowsWorld, person: Person) -> None:
    while not run.over:
        await asyncio.sleep(LOOK_S)
        async with world.person:
            with suppress(pymysql.MySQLError):
                await person.look()


async def _drain(run: FlowsRun, world: FlowsWorld, person: Person) -> None:
    """Wait until nothing happens any more. The checker says what is missing then."""
    deadline, busy_at = time.monotonic() + DRAIN_S, time.monotonic()
    while time.monotonic() < deadline:
        if await person.look() or await _under_way(world):
            busy_at = time.monotonic()
        else:
            wrong = violations(await _facts(run, world))
            if not wrong or LASTING & wrong.keys() or time.monotonic() > busy_at + PATIENCE_S:
                return
            await _skip_to_next_checks(world)
        await asyncio.sleep(1)
    run.violations["comes_to_rest"] = [f"tasks or results are still under way after {DRAIN_S:.0f} s"]


async def _skip_to_next_checks(world: FlowsWorld) -> None:
    """Make the checks due that the product has scheduled for blocked rows. A row without one stays as it is.

    If a fault has interrupted a check of an existing join, the next one can be minutes away.
    """
    is_scheduled = f"state = 'blocked' AND due_at <= UTC_TIMESTAMP(6) + INTERVAL {CHECK_LONGEST_S} SECOND"
    # One row at a time and by its key, so that this cannot deadlock with a worker's check of many rows.
    for (key,) in await sql(world.receiver_dsn, f"SELECT operation_key FROM receiver_outbox WHERE {is_scheduled}"):
        await sql(
            world.receiver_dsn,
            "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = LEAST(due_at, UTC_TIMESTAMP(6))"
            f" WHERE operation_key = %s AND {is_scheduled}",
            key,
        )


async def _under_way(world: FlowsWorld) -> int:
    """Count tasks and results. One statement sees both databases at one moment, because they are on one server."""
    orbit = f"`{world.platform_dsn.database}`.{world.prefix}"
    count = f"""SELECT (SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting')
        + (SELECT COUNT(*) FROM {orbit}tasks AS t WHERE NOT {_lacks_members(orbit)}
            AND state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED', 'NEEDS_REVIEW'))
        + (SELECT COUNT(*) FROM {orbit}deliveries WHERE state NOT IN ('ACKED', 'DISCARDED'))"""
    return (await sql(world.receiver_dsn, count))[0][0]


def _lacks_members(prefix: str) -> str:
    """Whether the task `t` is that of a chord which a restore has lost. It tries for longer than a run lasts."""
    code = f"a.error_code = '{CHORD_INCOMPLETE}'"
    return f"EXISTS (SELECT 1 FROM {prefix}attempts AS a WHERE a.task_id = t.task_id AND {code})"


async def _facts(run: FlowsRun, world: FlowsWorld) -> Facts:
    dsn = world.receiver_dsn
    calls, values, tasks, left_over = defaultdict(list), defaultdict(list), defaultdict(list), []
    for table in ("calls", "bodies"):
        for name, given, seen in await sql(dsn, f"SELECT step, given, seen FROM {table}"):
            calls[name].append(Call(json.loads(given), json.loads(seen)))
    for name, value in await sql(dsn, "SELECT step, value FROM ends WHERE value IS NOT NULL"):
        values[name].append(value)
    columns = f"{STEP}, handler, labels, state, retry_of IS NOT NULL, result->'$.continued' IS NOT NULL"
    named = await _named_by_status(world)
    for name, handler, labels, state, by_person, continued, lacks_members in await sql(
        world.platform_dsn,
        f"SELECT {columns}, {_lacks_members(world.prefix)} FROM {world.prefix}tasks AS t ORDER BY created_at",
    ):
        if name is not None:
            tasks[name].append(Task(state, bool(by_person), bool(continued)))
        elif state != "SUCCEEDED" and not (lacks_members and flow_of(json.loads(labels)["id"]).name in named):
            left_over.append(f"{handler} {labels} is {state}")
    ids = [name for flow in run.flows if flow.canvas is not None for name in flow.steps]
    return Facts(
        flows=run.flows,
        placed={name for (name,) in await sql(dsn, "SELECT step FROM placed")},
        calls=dict(calls),
        values=dict(values),
        tasks=dict(tasks),
        celery_states=await asyncio.to_thread(lambda: {name: app.celery.AsyncResult(name).state for name in ids}),
        named=named,
        replayed=world.ends_taken_back if world.separate else set(),
        left_over=left_over,
    )


async def _named_by_status(world: FlowsWorld) -> set[str]:
    """`status` names a task by its key, and a chord by the id of its group, which Celery has chosen."""
    (status,) = (await ran.one("status", "--json", variables=world.variables)).objects
    flows = status.get("flows", [])
    members = await sql(world.receiver_dsn, "SELECT join_id, member_id FROM receiver_members")
    chords = {chord_join_id(one["chord"]) for one in flows if "chord" in one}
    steps = [one["key"] for one in flows if "chord" not in one] + [name for join, name in members if join in chords]
    return {flow_of(name).name for name in steps}
