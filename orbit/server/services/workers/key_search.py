"""Search the first task of each free concurrency key. It takes no locks.

Tasks with a key are read in the order of `tasks.key_turn`, about PAGES pages of PAGE tasks in one search, and at least
one page for each capability. The next search of the session continues there, and begins again where the delayed tasks
begin. So a search does not take longer if many tasks are delayed or wait for the same key. If it cannot read all keys,
tasks with other keys may have to wait for one of the next searches, which follow soon. They end when they have
read all keys and found nothing. If a key becomes free after the searches have passed it, the node's poller starts
another pass.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.server.decide.backlog import Backlog, Candidate, KeyWalk, Kind, in_order
from orbit.server.records import searches as sql
from orbit.server.records.key_pages import KeyPage, KeyRow, key_pages_query

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.server.services.workers.session import Session

PAGE: Final = 64
PAGES: Final = 8


class BlockedTask(NamedTuple):
    """A task that only waits for its key, and the `Session.registration` of the worker that has this key."""

    task: Candidate
    key: str
    holder: str


@dataclass(slots=True)
class KeyedCandidates:
    """The tasks whose keys are `free`, and some that are `blocked` by another. `whole` if all keys were read.

    `held` has those of the blocked tasks that are next after an attempt.
    """

    free: list[Candidate] = field(default_factory=list)
    blocked: list[Candidate] = field(default_factory=list)
    held: list[BlockedTask] = field(default_factory=list)
    whole: bool = True


class KeySearch:
    """Continues the session's walk, and finds the first `count` tasks of each group. Safe to cancel."""

    def __init__(self, session: Session, backlog: Backlog, kinds: Sequence[Kind], count: int, now: datetime) -> None:
        self._session = session
        self._backlog = backlog
        self._count = count
        self._now = now
        self._budgets = {kind: PAGE * max(1, PAGES // len(kinds)) for kind in kinds}
        self._rows: list[tuple[Kind, KeyRow]] = []
        self._from_start: set[Kind] = set()
        self._unfinished = list(kinds)

    async def read_with(self, tx: Transaction, *others: BoundStatement) -> list[Answer]:
        """Read the next pages, if any are left, in one round trip with other statements. Return their answers."""
        if not (pages := self._next_pages()):
            return await tx.together(*others)
        query = key_pages_query(self._session.queue_id, pages, self._count, self._now)
        own, *answers = await tx.together(query, *others)
        rows = [KeyRow(*row) for row in own.rows]
        for row in rows:
            page = pages[row.page_number]
            # The task in a page's summary only matters if the page is full, and so may have cut off its key's line.
            if not row.is_summary or row.in_page == page.size:
                self._rows.append((page.kind, row))
        ends = {row.page_number: row for row in rows if row.is_summary}
        walk = self._session.key_walk
        for number, page in enumerate(pages):
            end = ends.get(number)
            _advance(walk, page, end)
            self._budgets[page.kind] -= max(PAGE, end.in_page if end else 0)
            if not page.after:
                self._from_start.add(page.kind)
            if page.kind in self._from_start and page.kind not in walk.after:
                self._unfinished.remove(page.kind)
        return answers

    async def finish(self, tx: Transaction) -> KeyedCandidates:
        """Read the remaining pages, and return what all have found."""
        while self._next_pages():
            await self.read_with(tx)
        backlog, now = self._backlog, self._now
        found = KeyedCandidates(whole=not self._unfinished)
        heads: set[Candidate] = set()
        incomplete: set[tuple[Kind, str]] = set()
        for kind, row in self._rows:
            task = backlog.candidate((kind, row.priority), row.available_at, row.task_id, now, row.key)
            if row.ahead:
                found.blocked.append(task)
                if row.holder is not None:
                    found.held.append(BlockedTask(task, row.key, row.holder))
            elif row.last_turn is not None or kind in self._unfinished:
                # The pages need not have the first task of this key.
                incomplete.add((kind, row.key))
            else:
                heads.add(task)
        heads.update(await _heads(tx, self._session.queue_id, backlog, list(incomplete), now))
        keys: set[str | None] = set()
        for task in in_order(heads):
            (found.blocked if task.key in keys else found.free).append(task)
            keys.add(task.key)
        return found

    def _next_pages(self) -> list[KeyPage]:
        walk, pages = self._session.key_walk, []
        for kind in self._unfinished:
            if (budget := self._budgets[kind]) > 0:
                size = budget if kind in walk.many_keys else PAGE
                pages.append(KeyPage(kind, self._backlog.groups[kind], walk.after.get(kind, ""), size))
        return pages


def _advance(walk: KeyWalk, page: KeyPage, end: KeyRow | None) -> None:
    """Move the walk behind a page, or back to the start if that was the last one."""
    kind = page.kind
    walk.after.pop(kind, None)
    if end and end.last_turn and end.in_page == page.size:
        walk.after[kind] = end.last_turn
        # Small pages skip long lines. Where the lines are short, they would only cost round trips.
        if 2 * end.in_last_turn < end.in_page:
            walk.many_keys.add(kind)
        else:
            walk.many_keys.discard(kind)
    if not page.after or kind in walk.laps:
        walk.laps[kind] = walk.laps.get(kind) or kind not in walk.after


async def _heads(
    tx: Transaction, queue_id: str, backlog: Backlog, keys: Sequence[tuple[Kind, str]], now: datetime
) -> list[Candidate]:
    """Read the first task of each priority for these keys."""
    if not keys:
        return []
    tasks = []
    rows = await tx.fetch(sql.HEADS, {"capabilities": sql.heads_text(keys), "queue_id": queue_id, "now": now})
    for number, priority, available_at, task_id in rows:
        kind, key = keys[number]
        tasks.append(backlog.candidate((kind, priority), available_at, task_id, now, key))
    return tasks
