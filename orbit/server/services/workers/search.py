"""Search a worker's next tasks without a key, and its capabilities that have tasks with one. It takes no locks.

`decide.backlog` explains how this stays cheap. While few tasks wait, a search is one statement, which the caller sends
along with its own. In a backlog it takes several, but their result serves the claims of the next `Limits.node_poll_s`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.server.decide.backlog import Candidate, Kind, Line
from orbit.server.decide.dispatch import rank_of
from orbit.server.records import claims as sql

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Answer, Asked, Transaction
    from orbit.protocol.limits import Limits
    from orbit.protocol.worker.frames import Capability
    from orbit.server.services.workers.instances import Session

PAGE: Final = 32
"""The page for the handlers that are not looked up one by one."""


class Found(NamedTuple):
    """Tasks without a key, in order, and the capabilities that have due tasks with one.

    `remembered` is true if the tasks are from an earlier search.
    """

    tasks: list[Candidate]
    keyed: list[Capability]
    remembered: bool = False


class Search:
    """One search. Send `questions`, and pass their answers to `finish` in the same transaction. Safe to cancel."""

    def __init__(self, limits: Limits, session: Session, count: int) -> None:
        self._limits = limits
        self._session = session
        self._count = count
        self._backlog = session.backlog
        self.paused = session.backlog.paused
        self._begun = asyncio.get_running_loop().time()
        # Other searches can replace the plan while this one waits for the database.
        self._plan = session.backlog.plan
        self.questions = [] if self._remembered() else self._questions()

    async def finish(self, tx: Transaction, answers: Sequence[Answer], wanted: int) -> Found:
        """Return the shortlist if it has `wanted` tasks. Otherwise, find at least the first `count`."""
        if not self._backlog.capabilities:  # all are paused
            return Found([], [])
        if not self.questions:
            if len(tasks := self._remembered()) >= wanted:
                return Found(tasks, [], remembered=True)
            answers = await tx.together(*self._questions())
        found = await self._search(tx, answers)
        # Tasks with keys are in no line, so a shortlist could not tell when it is their turn.
        self._backlog.shortlist.replace([] if found.keyed else found.tasks, self._begun)
        return found

    def _remembered(self) -> list[Candidate]:
        return self._backlog.shortlist.tasks(searched_after=self._begun - self._limits.node_poll_s)

    def _questions(self) -> list[Asked]:
        questions: list[Asked] = []
        if self._plan.ranges:
            questions.append(sql.page(self._session.queue_id, self._plan.ranges, PAGE))
        if self._plan.direct:
            questions.append(self._survey(self._plan.direct))
        return questions

    def _survey(self, kinds: Sequence[Kind]) -> Asked:
        return sql.SURVEY, {"capabilities": sql.capabilities_text(kinds), "queue_id": self._session.queue_id}

    async def _search(self, tx: Transaction, answers: Sequence[Answer]) -> Found:
        page, survey = await self._page_and_survey(tx, answers)
        if not page and not survey:
            return Found([], [])
        # All ranks are for one moment. Otherwise, a task that is read later could age past an older one.
        now = page[0].now if page else next(iter(survey.values())).now
        tasks = [
            self._candidate((row.kind, row.priority), row.available_at, row.task_id, now)
            for row in page
            if row.key is None
        ]
        size = max(self._count, self._backlog.shortlist.next_size)
        lines = [(kind, priority) for kind, row in survey.items() for priority in row.priorities]
        tasks = await self._first_of(tx, tasks, lines, size, now)
        keyed: list[Kind] = []
        if self._session.concurrency_keys:
            keyed += [kind for kind, row in survey.items() if row.keys_due]
            keyed += [row.kind for row in page if row.key is not None]
        return Found(tasks, [self._backlog.capabilities[kind] for kind in dict.fromkeys(keyed)])

    async def _page_and_survey(
        self, tx: Transaction, answers: Sequence[Answer]
    ) -> tuple[list[sql.PageRow], dict[Kind, sql.SurveyRow]]:
        """Return the survey of some capabilities, and all tasks of the others that can start. Update the plan."""
        backlog, kinds = self._backlog, self._plan.direct
        page = [sql.PageRow(*row) for row in answers[0].rows] if self._plan.ranges else []
        surveyed = answers[-1].rows if kinds else []
        if len(page) == PAGE:
            backlog.overflowed(row.kind for row in page)
            page, kinds = [], tuple(backlog.capabilities)
            surveyed = await tx.fetch(*self._survey(kinds))
        survey = {kinds[row.number]: row for row in map(sql.SurveyRow._make, surveyed)}
        if survey:
            backlog.replan(kind for kind, row in survey.items() if row.priorities or row.keys_due is not None)
        return [row for row in page if row.can_start and row.kind in backlog.capabilities], survey

    async def _first_of(
        self, tx: Transaction, known: Sequence[Candidate], lines: Sequence[Line], size: int, now: datetime
    ) -> list[Candidate]:
        """Return the first `size` of the `known` tasks and those of these lines.

        The lines share a read of about twice as many tasks. If all that a line gave is among the first, it may have
        more of them, and is read again. Few lines can be like that, so their share at least doubles each time.
        """
        read: dict[Line, list[Candidate]] = {}
        depths: dict[Line, int] = {}
        first = self._backlog.turns.first(known, size)
        depth = 0
        while lines:
            depth = min(size, max(2 * depth, 2 * size // len(lines) + 1))
            read |= await self._read(tx, lines, depth, now)
            depths |= dict.fromkeys(lines, depth)
            first = self._backlog.turns.first(chain(known, *read.values()), size)
            ahead = set(first[: size - 1])
            lines = [line for line, tasks in read.items() if len(tasks) == depths[line] and ahead.issuperset(tasks)]
        return first

    async def _read(
        self, tx: Transaction, lines: Sequence[Line], depth: int, now: datetime
    ) -> dict[Line, list[Candidate]]:
        parameters = {"lines": sql.lines_text(lines), "queue_id": self._session.queue_id}
        tasks: dict[Line, list[Candidate]] = {line: [] for line in lines}
        for number, available_at, task_id in await tx.fetch(sql.LINES, {**parameters, "first": depth, "now": now}):
            tasks[lines[number]].append(self._candidate(lines[number], available_at, task_id, now))
        return tasks

    def _candidate(self, line: Line, available_at: datetime, task_id: str, now: datetime) -> Candidate:
        kind, priority = line
        rank = rank_of(priority, available_at, now)
        return Candidate(rank, available_at, task_id, priority=priority, group=self._backlog.groups[kind])
