"""Search a worker's next tasks. It takes no locks. `key_search` reads those with a concurrency key.

`decide.backlog` explains how this stays cheap. While few tasks wait, a search is one statement, which the caller sends
along with its own. In a backlog it takes several, but their result serves the claims of the next `Limits.node_poll_s`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.server.decide.backlog import Candidate, Kind, Line
from orbit.server.records import searches as sql
from orbit.server.services.workers.key_search import BlockedTask, KeySearch

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.platform import Platform
    from orbit.server.services.workers.session import Session

Send: TypeAlias = "Callable[[BoundStatement], Awaitable[list[Answer]]]"

PAGE: Final = 32
"""The page for the handlers that are not looked up one by one."""


class Candidates(NamedTuple):
    """Tasks in order, at most one for each key. `whole` is true if all tasks were searched.

    `remembered` is true if they are from an earlier search, so a new one may find others. The search has left out the
    kinds that were `paused`. `held` has some tasks that wait for the attempts with their keys.
    """

    task_ids: Sequence[str]
    whole: bool = True
    remembered: bool = False
    paused: frozenset[Kind] = frozenset()
    held: Sequence[BlockedTask] = ()


async def look(platform: Platform, session: Session, count: int, wanted: int) -> Candidates:
    """Run a `Search` without a transaction. Raises the errors of `LanePool.read`. Safe to cancel."""

    async def work(tx: Transaction) -> Candidates:
        search = Search(platform.limits, session, count)
        answers = await tx.together(*search.questions) if search.questions else []
        return await search.finish(tx, answers, wanted)

    return await platform.read(work)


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

    async def finish(self, tx: Transaction, answers: Sequence[Answer], wanted: int) -> Candidates:
        """Return the shortlist if it has `wanted` tasks. Otherwise, find at least the first `count`."""
        if not self._backlog.capabilities:  # all are paused
            return Candidates([], paused=self.paused)
        if not self.questions:
            if len(tasks := self._remembered()) >= wanted:
                return Candidates([task.task_id for task in tasks], remembered=True, paused=self.paused)
            answers = await tx.together(*self._questions())
        return await self._search(tx, answers)

    def _remembered(self) -> list[Candidate]:
        return self._backlog.shortlist.tasks(searched_after=self._begun - self._limits.node_poll_s)

    def _questions(self) -> list[BoundStatement]:
        questions: list[BoundStatement] = []
        if self._plan.ranges:
            questions.append(sql.page(self._session.queue_id, self._plan.ranges, PAGE))
        if self._plan.direct:
            questions.append(self._survey(self._plan.direct))
        return questions

    def _survey(self, kinds: Sequence[Kind]) -> BoundStatement:
        return sql.SURVEY, {"capabilities": sql.capabilities_text(kinds), "queue_id": self._session.queue_id}

    async def _search(self, tx: Transaction, answers: Sequence[Answer]) -> Candidates:
        page, survey = await self._page_and_survey(tx, answers)
        if not page and not survey:
            self._backlog.shortlist.replace([], self._begun)
            self._session.key_walk.conclude((), found=False, whole=True)
            return Candidates([], paused=self.paused)
        # All ranks are for one moment. Otherwise, a task that is read later could age past an older one.
        now = page[0].now if page else next(iter(survey.values())).now
        tasks = [
            self._backlog.candidate((row.kind, row.priority), row.available_at, row.task_id, now)
            for row in page
            if row.key is None
        ]
        size = max(self._count, self._backlog.shortlist.next_size)
        kinds = self._kinds_with_keys(page, survey)
        keys = KeySearch(self._session, self._backlog, kinds, size, now)
        tasks = await self._first_of(partial(keys.read_with, tx), tasks, survey, size, now)
        keyed = await keys.finish(tx)
        if keyed.free:
            tasks = self._backlog.turns.first(tasks + keyed.free, size)
        self._backlog.shortlist.replace(tasks, self._begun, self._awaited_keys(tasks, keyed.blocked, size))
        whole = self._session.key_walk.conclude(kinds, found=bool(tasks), whole=keyed.whole)
        return Candidates([task.task_id for task in tasks], whole, paused=self.paused, held=keyed.held)

    def _kinds_with_keys(self, page: Sequence[sql.PageRow], survey: dict[Kind, sql.SurveyRow]) -> list[Kind]:
        if not self._session.concurrency_keys:
            return []
        surveyed = {kind for kind, row in survey.items() if row.keys_due}
        return sorted(surveyed | {row.kind for row in page if row.key is not None})

    def _awaited_keys(self, tasks: Sequence[Candidate], blocked: Sequence[Candidate], size: int) -> set[str]:
        """Return the keys of the blocked tasks that would otherwise be among the first."""
        if not blocked:
            return set()
        first = set(self._backlog.turns.first(chain(tasks, blocked), size))
        return {task.key for task in blocked if task.key and task in first}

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
            backlog.replan(kind for kind, row in survey.items() if row.is_busy)
        return [row for row in page if row.can_start and row.kind in backlog.capabilities], survey

    async def _first_of(
        self, send: Send, known: Sequence[Candidate], survey: dict[Kind, sql.SurveyRow], size: int, now: datetime
    ) -> list[Candidate]:
        """Return the first `size` of the `known` tasks and those of the surveyed lines.

        If all tasks that were read from a line are among the first `size`, it may have more, so it is read again. Those
        lines share a read of about twice `size` tasks. Only a few of them can need yet another read, so their share at
        least doubles each time.
        """
        read = self._lines_of(survey, now)
        depths = {line: len(tasks) for line, tasks in read.items()}
        depth = 0
        while True:
            first = self._backlog.turns.first(chain(known, *read.values()), size)
            ahead = set(first[: size - 1])
            lines = [line for line, tasks in read.items() if len(tasks) == depths[line] and ahead.issuperset(tasks)]
            if not lines:
                return first
            depth = min(size, max(2 * depth, 2 * size // len(lines) + 1))
            read |= await self._read(send, lines, depth, now)
            depths |= dict.fromkeys(lines, depth)

    def _lines_of(self, survey: dict[Kind, sql.SurveyRow], now: datetime) -> dict[Line, list[Candidate]]:
        """Return the lines that may have due tasks, each with its first task if the survey has read that."""
        lines: dict[Line, list[Candidate]] = {}
        for kind, row in survey.items():
            if (head := row.head) is None or row.highest_priority is None:
                continue
            lowest, available_at, task_id = head
            if available_at <= now:
                lines[kind, lowest] = [self._backlog.candidate((kind, lowest), available_at, task_id, now)]
            for priority in range(lowest + 1, row.highest_priority + 1):
                lines[kind, priority] = []
        return lines

    async def _read(self, send: Send, lines: Sequence[Line], depth: int, now: datetime) -> dict[Line, list[Candidate]]:
        parameters = {"lines": sql.lines_text(lines), "queue_id": self._session.queue_id}
        tasks: dict[Line, list[Candidate]] = {line: [] for line in lines}
        (answer,) = await send((sql.LINES, {**parameters, "first": depth, "now": now}))
        for number, available_at, task_id in answer.rows:
            tasks[lines[number]].append(self._backlog.candidate(lines[number], available_at, task_id, now))
        return tasks
