"""The person of a run with flows, who retries and resolves with the commands that an operator has."""

from __future__ import annotations

import json
import os
import random
from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Final

from receiver.core.records.outbox.replayed import DOUBTFUL_ARGUMENTS
from receiver.core.setup.lost_orders import ROW_LOST
from tests.support.chaos.flows.plans import Quirk, step_of
from tests.support.database.admin import sql
from tests.support.processes.forked import python
from tests.support.receiver.fixtures.commands import ran

if TYPE_CHECKING:
    from tests.support.chaos.flows.world import FlowsWorld

STEP: Final = "IF(handler LIKE 'step.%', labels->>'$.id', IF(handler LIKE 'node.%', operation_key, NULL))"
"""The step of a row of Orbit's tasks, or NULL for a task of the product's own."""

_WITHOUT_ROW: Final = (
    "SELECT 1 FROM receiver_quarantine WHERE detail = %s AND event_id NOT IN (SELECT event_id FROM receiver_inbox)"
)
_EVIDENCE: Final = ("--evidence", "looked at it")
_COMMANDS: Final = {
    "retried": ("retry",),
    "resolved_as_succeeded": ("resolve", "--outcome", "succeeded", "--result", json.dumps("by hand"), *_EVIDENCE),
    "resolved_as_failed": ("resolve", "--outcome", "failed", "--error-code", "NOT_DONE", *_EVIDENCE),
}


class Person:
    """Repairs every step that is not doomed. `done` counts the tasks of each decision."""

    def __init__(self, world: FlowsWorld) -> None:
        self._world = world
        self.done: Counter[str] = Counter()

    async def look(self) -> bool:
        """Decide all that waits for a person, and return whether there was anything. Raises pymysql.MySQLError.

        A command that fails, as while MySQL is away, leaves its tasks for the next look.
        """
        world, tasks = self._world, f"{self._world.prefix}tasks"
        waiting = await sql(
            world.platform_dsn,
            f"SELECT task_id, {STEP}, state FROM {tasks} WHERE state IN ('FAILED', 'NEEDS_REVIEW')"
            f" AND task_id NOT IN (SELECT retry_of FROM {tasks} WHERE retry_of IS NOT NULL)",
        )
        decided = defaultdict(list)
        for task_id, name, state in waiting:
            if decision := _decision(name, state):
                decided[decision].append(task_id)
                if name is not None and step_of(name).quirk is Quirk.FAILS:
                    await sql(world.receiver_dsn, "INSERT IGNORE INTO repaired VALUES (%s)", name)
        for decision, ids in decided.items():
            variables = {"PATH": os.environ["PATH"], **world.variables}
            process = await python("cmd/orbit", "task", *_COMMANDS[decision], *ids, env=variables)
            await process.communicate()
            self.done[decision] += len(ids) * (process.returncode == 0)
        # Steps only pass their names along, so the results of those whose rows a restore has lost are all accepted.
        if world.separate and await sql(world.receiver_dsn, _WITHOUT_ROW, ROW_LOST):
            await ran.one("replay", "--missing", "--accept-lost-rows", variables=world.variables)
            return True
        # A replay sets aside the tasks that Orbit does not know. No step's key depends on an order, so none has run.
        # It also holds reruns whose arguments are in doubt, which `--all` skips. Steps only pass their names along.
        refused = await sql(
            world.receiver_dsn, "SELECT operation_key, reason FROM receiver_outbox WHERE state = 'refused'"
        )
        if refused and world.separate:
            in_doubt = [key for key, reason in refused if reason.endswith(DOUBTFUL_ARGUMENTS)]
            answer = await ran.one("outbox", "retry", *(in_doubt or ["--all"]), variables=world.variables)
            self.done["sent_after_replay"] += len(refused) * (answer.code == 0)
            return True
        return bool(decided)


def _decision(name: str | None, state: str) -> str | None:
    if name is None:
        return None  # the product's own tasks must need nobody
    if step_of(name).quirk is Quirk.IS_DOOMED:
        return "resolved_as_failed" if state == "NEEDS_REVIEW" else None
    return random.Random(name).choice(list(_COMMANDS)) if state == "NEEDS_REVIEW" else "retried"
