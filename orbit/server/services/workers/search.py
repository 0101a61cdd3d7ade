"""Search a worker's next tasks without a key, and its capabilities that have tasks with one. It takes no locks.

`decide.backlog` explains how this stays cheap for many capabilities. A search takes one round trip, which the caller
shares with its own statements, unless many capabilities have waiting tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.server.decide.backlog import FEW, Kind, Line, Merge, Overview, Place, Plan, first_depth
from orbit.server.records import claims as sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import Answer, Asked, Transaction
    from orbit.protocol.limits import Limits
    from orbit.protocol.worker.frames import Capability
    from orbit.server.services.workers.instances import Session

PAGE: Final = 32
"""The page for the handlers that are not looked up one by one."""

Rows = list[tuple[Any, ...]]


class Found(NamedTuple):
    """Tasks as rows of `claims.CANDIDATES`.

    If `whole` is false, the next search may find further ones at once. `cut` is true if one that wants more would.
    """

    rows: Rows
    keyed: list[Capability]
    whole: bool = True
    cut: bool = False


class Search:
    """One search. Send `questions`, and pass their answers to `finish` in the same transaction. Safe to cancel."""

    def __init__(self, limits: Limits, sessions: Sequence[Session], count: int) -> None:
        """All `sessions` have the same backlog."""
        self._limits = limits
        self._session = session = sessions[0]
        self._wide = any(one.contention.missed for one in sessions)
        self._count = count
        self._backlog = backlog = session.backlog
        self._begun = now = asyncio.get_running_loop().time()
        if 0 < len(backlog.plan.direct) <= FEW and now - backlog.planned_at >= limits.node_rest_s:
            # The answers for few capabilities do not tell whether these are still busy. The page does.
            backlog.replan((), now)
        # Other searches can replace both while this one waits for the database.
        self._plan = backlog.plan
        self._overview = backlog.overview if now < backlog.overview_until else None
        self.questions = self._questions(self._plan) if self._overview is None else []

    async def finish(self, tx: Transaction, answers: Sequence[Answer], wanted: int) -> Found:
        """Return the first `count` tasks, or only the `wanted` ones if more would need further reads."""
        if self._wide:
            wanted = max(wanted, self._count)
        if self._overview is not None:
            if rows := await self._merged(tx, Merge(self._overview, wanted)):
                return Found(rows, [], whole=False, cut=len(rows) == wanted < self._count)
            self._backlog.overview = None
            answers = await tx.together(*self._questions(self._plan))
        plan = self._plan
        page = answers[0].rows if plan.ranges else []
        if len(page) == PAGE:
            self._backlog.overflowed(row[4:7] for row in page)
            kinds = tuple(self._backlog.capabilities)
            return await self._surveyed(tx, kinds, await tx.fetch(*self._survey(kinds)), [], wanted)
        page = [row for row in page if row[4:7] in self._backlog.capabilities]
        if len(plan.direct) > FEW:
            return await self._surveyed(tx, plan.direct, answers[-1].rows, page, wanted)
        direct = answers[-1].rows if plan.direct else []
        rows = [row for row in direct if row[1] is not None]
        rows += [row[:4] for row in page if row[3] is None and row[8]]
        return Found(rows, self._keyed([plan.direct[row[0]] for row in direct if row[1] is None], page))

    def _questions(self, plan: Plan) -> list[Asked]:
        queue_id = self._session.queue_id
        questions: list[Asked] = [sql.page(queue_id, plan.ranges, PAGE)] if plan.ranges else []
        if len(plan.direct) > FEW:
            questions.append(self._survey(plan.direct))
        elif plan.direct:
            query = sql.CANDIDATES_AND_KEYED if self._session.concurrency_keys else sql.CANDIDATES
            counts = {"first": self._count, "count": self._count}
            questions.append(
                (query, {"capabilities": sql.capabilities_text(plan.direct), "queue_id": queue_id, **counts})
            )
        return questions

    def _survey(self, kinds: Sequence[Kind]) -> Asked:
        return sql.SURVEY, {"capabilities": sql.capabilities_text(kinds), "queue_id": self._session.queue_id}

    def _keyed(self, kinds: list[Kind], page: Rows) -> list[Capability]:
        """Return these capabilities, and those for which the page has a task with a key that can start."""
        if not self._session.concurrency_keys:
            return []
        kinds = kinds + [row[4:7] for row in page if row[3] is not None and row[8]]
        return [self._backlog.capabilities[kind] for kind in dict.fromkeys(kinds)]

    async def _surveyed(self, tx: Transaction, kinds: Sequence[Kind], survey: Rows, page: Rows, wanted: int) -> Found:
        """Make a new plan and a new overview from the survey of some capabilities, and the page of all others."""
        busy, keyed = [], []
        lines: set[Line] = {(row[4:7], row[7]) for row in page if row[3] is None}
        for number, lowest, highest, keys_due, _ in survey:
            kind = kinds[number]
            if lowest is not None:
                lines.update((kind, priority) for priority in range(lowest, highest + 1))
            if lowest is not None or keys_due is not None:
                busy.append(kind)
            if keys_due:
                keyed.append(kind)
        self._backlog.replan(busy, self._begun)
        surveyed_at = survey[0][4]
        overview = Overview(surveyed_at)
        merge = Merge(overview, wanted)
        if len(lines) > wanted:
            # Most of them will not be needed yet, so only find out where they begin.
            await self._read(tx, Merge(overview, wanted), list(lines), 1)
        elif lines:
            await self._read(tx, merge, list(lines), first_depth(wanted))
        rows = await self._merged(tx, merge)
        found = Found(rows, self._keyed(keyed, page), cut=len(rows) == wanted < self._count)
        # Tasks with keys are in no line, so an overview could not tell when it is their turn.
        if merge.tasks and not found.keyed and len(self._backlog.plan.direct) > FEW:
            overview.horizon = merge.tasks[-1].line[1], surveyed_at
            self._backlog.overview = overview
            self._backlog.overview_until = self._begun + self._limits.node_poll_s
        return found

    async def _merged(self, tx: Transaction, merge: Merge) -> Rows:
        while (unread := merge.unread())[0]:
            await self._read(tx, merge, *unread)
        return [(-one.negative_rank, one.available_at, one.task_id, None) for one in merge.tasks]

    async def _read(self, tx: Transaction, merge: Merge, lines: Sequence[Line], depth: int) -> None:
        text = sql.lines_text(lines)
        rows = await tx.fetch(sql.LINES, {"lines": text, "queue_id": self._session.queue_id, "first": depth})
        places: list[list[Place]] = [[] for _ in lines]
        for number, available_at, task_id, _ in rows:
            if task_id is not None:
                places[number].append((available_at, task_id))
        merge.add(rows[0][3], dict(zip(lines, map(sorted, places), strict=True)), depth)
