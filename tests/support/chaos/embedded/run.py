"""One embedded run: orders, faults by the seed's plan, then rest, and the checker's verdict."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from tests.support.chaos.embedded import app
from tests.support.chaos.embedded.checker import TASKS, Facts, violations
from tests.support.chaos.embedded.faults import CATALOGUE, EVERY_S
from tests.support.chaos.embedded.world import EmbeddedWorld
from tests.support.chaos.history import UNCONFIRMED
from tests.support.chaos.run import DRAIN_S, PAUSE_S, Run, cause, count_work, end_receivers
from tests.support.chaos.schedule import plan
from tests.support.chaos.shop import engine_of
from tests.support.database.admin import sql
from tests.support.processes.forked import python
from tests.support.receiver.fixtures.commands import ran

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from sqlalchemy import Engine

_COUNTED: Final = (
    "SELECT view.result FROM receiver_task_views AS view JOIN orbit_tasks USING (task_id)"
    " WHERE handler = 'count' AND view.state = 'SUCCEEDED'"
)


@dataclass
class EmbeddedRun(Run):
    """What happened in one embedded run."""

    reviewed_orders: set[int] = field(default_factory=set)
    facts: Facts | None = None
    unconfirmed: int = 0
    status: int | None = None

    def summary(self) -> str:
        """The last line."""
        assert self.facts is not None
        facts = {
            "orders": len(self.facts.placed),
            "rolled_back": self.rolled_back,
            "rows": len(self.facts.effects),
            "rows_missing": len(self.violations.get("no_row_missing", ())),
            "rows_doubled": len(self.violations.get("no_row_doubled", ())),
            "ran_twice": len(self.violations.get("only_idempotent_tasks_run_again", ())),
            "reviewed": len(self.facts.reviewed),
            "unconfirmed": self.unconfirmed,
            "faults_fired": f"{self.fired}/{len(self.planned)}",
            "workers_killed": self.killed,
            "status": self.status,
            **self.work,
        }
        return " ".join(f"{name}={value}" for name, value in facts.items())


async def chaos(
    seed: int, seconds: float, folder: Path, say: Callable[[str], None], *, only: str = "", beside: str | None = None
) -> EmbeddedRun:
    """Run everything once, with the faults whose names have `only`. `say` gets lines for people, `folder` the logs."""
    run = EmbeddedRun(plan(seed, seconds, [name for name in CATALOGUE if only in name], EVERY_S), say)
    if not run.planned:
        raise ValueError(f"no fault of this run has {only!r} in its name")
    say(f"seed {seed}, {len(run.planned)} faults planned for an embedded Orbit:")
    for one in run.planned:
        say(f"  {one}")
    async with EmbeddedWorld(folder, beside) as world:
        try:
            await _everything(run, world)
        finally:
            await asyncio.to_thread(world.save_logs)
    return run


async def _everything(run: EmbeddedRun, world: EmbeddedWorld) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(_order(run, world))
        await asyncio.gather(*(cause(run, world, one, CATALOGUE) for one in run.planned))
        run.over = True
    run.say("all faults are over; waiting until everything has come to rest, and the leases of dead workers have ended")
    await _drain(run, world)
    await _ask_for_status(run, world)
    await end_receivers(run, world, also_allowed={1} if world.locked_until else set())
    calls = [line.split() for line in world.calls_file.read_text().splitlines()]
    run.facts = Facts(
        placed={number for (number,) in await sql(world.receiver_dsn, "SELECT number FROM placed")},
        effects=await sql(world.receiver_dsn, "SELECT task, number FROM effects"),
        counted=[int(result) for (result,) in await sql(world.receiver_dsn, _COUNTED)],
        calls=[(int(number), int(worker)) for number, worker in calls],
        reviewed=run.reviewed_orders,
        cut_short={process.pid for member in world.members for process, code in member.runs if code != 0},
    )
    run.unconfirmed = sum(line.message == UNCONFIRMED for line in world.told())
    run.violations |= violations(run.facts)
    await count_work(run, world, world.receiver_dsn, [worker for _, worker in run.facts.calls], prefix="orbit_")


async def _order(run: EmbeddedRun, world: EmbeddedWorld) -> None:
    """Be the application until the faults are over. It rolls every fifth order back, and gives up after an error."""
    engine, number = engine_of(world.receiver_dsn), 0
    while not run.over:
        number += 1
        commit = number % 5 != 0
        with suppress(DBAPIError):
            await asyncio.to_thread(_place, engine, number, commit=commit)
            run.rolled_back += not commit
        await asyncio.sleep(PAUSE_S)


def _place(engine: Engine, number: int, *, commit: bool) -> None:
    with engine.connect() as connection:
        connection.execute(text("INSERT INTO placed VALUES (:number)"), {"number": number})
        connection.execute(app.credit.statement(number))
        connection.execute(app.ship.statement(number))
        connection.execute(app.count.statement(number))
        if commit:
            connection.commit()


async def _drain(run: EmbeddedRun, world: EmbeddedWorld) -> None:
    """Wait until every order has its rows and every result is acknowledged, and review tasks meanwhile."""
    unfinished = f"""SELECT
        (SELECT COUNT(*) * {len(TASKS)} FROM placed) > (SELECT COUNT(DISTINCT task, number) FROM effects)
        OR (SELECT COUNT(*) FROM placed) > (SELECT COUNT(*) FROM ({_COUNTED}) AS counted)
        OR EXISTS (SELECT 1 FROM orbit_deliveries WHERE state <> 'ACKED')"""
    with suppress(TimeoutError):  # the checker says what is missing
        async with asyncio.timeout(DRAIN_S):
            while await sql(world.receiver_dsn, unfinished) == [(1,)]:
                await _review(run, world)
                await asyncio.sleep(0.5)


async def _review(run: EmbeddedRun, world: EmbeddedWorld) -> None:
    """Declare the tasks that need a person as succeeded, with the command that an operator has."""
    waiting = "SELECT task_id, payload FROM orbit_tasks WHERE state = 'NEEDS_REVIEW' AND handler = 'ship'"
    for task_id, number in await sql(world.receiver_dsn, waiting):
        run.reviewed_orders.add(int(number))
        decision = ("--outcome", "succeeded", "--result", str(int(number)), "--evidence", "looked at it")
        variables = {"PATH": os.environ["PATH"], **world.variables}
        process = await python("cmd/orbit", "task", "resolve", task_id, *decision, env=variables)
        _, said = await process.communicate()
        assert process.returncode == 0, said


async def _ask_for_status(run: EmbeddedRun, world: EmbeddedWorld) -> None:
    answer = await ran.one("status", variables=world.variables)
    run.status = answer.code
    if answer.code != 0:
        run.violations["status_finds_no_problem"] = [*answer.out.splitlines(), *answer.said]
