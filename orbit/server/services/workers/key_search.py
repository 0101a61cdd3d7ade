"""Search the first task of each free concurrency key. It takes no locks.

Tasks with a key are read in the order of `tasks.key_turn`, about PAGES pages of PAGE tasks in one search, and at least
one page for each capability. The next search of the session continues there, and begins again where the delayed tasks
begin. So a search does not take longer if many tasks are delayed or wait for the same key. If it cannot read all keys,
tasks with other keys may have to wait for one of the next searches, which follow soon. They end when they have
read all keys and found nothing. If a key has become free behind the walk, the node's lookout causes the next lap.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from orbit.server.decide.backlog import Backlog, Candidate, KeyWalk, Kind, in_order
from orbit.server.records import searches as sql

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.server.services.workers.instances import Session

PAGE: Final = 64
PAGES: Final = 8


@dataclass(slots=True)
class Keyed:
    """The tasks whose keys are `free`, and some that are `blocked` by another. `whole` if all keys were read."""

    free: list[Candidate] = field(default_factory=list)
    blocked: list[Candidate] = field(default_factory=list)
    whole: bool = True


async def find(
    tx: Transaction, session: Session, backlog: Backlog, kinds: Sequence[Kind], *, count: int, now: datetime
) -> Keyed:
    """Continue the session's walk, and find the first `count` tasks of each group. Safe to cancel."""
    if not kinds:
        return Keyed()
    walk = session.key_walk
    budgets = dict.fromkeys(kinds, PAGE * max(1, PAGES // len(kinds)))
    rows: list[tuple[Kind, sql.KeyRow]] = []
    from_start: set[Kind] = set()
    unfinished = list(kinds)
    while pages := [_next_page(walk, backlog, kind, budgets[kind]) for kind in unfinished if budgets[kind] > 0]:
        answer = [sql.KeyRow(*row) for row in await tx.fetch(*sql.key_pages(session.queue_id, pages, count, now))]
        rows += [(pages[row.number].kind, row) for row in answer if row.in_page in (0, pages[row.number].size)]
        ends = {row.number: row for row in answer if row.in_page}
        for number, page in enumerate(pages):
            end = ends.get(number)
            _advance(walk, page, end)
            budgets[page.kind] -= max(PAGE, end.in_page if end else 0)
            if not page.after:
                from_start.add(page.kind)
            if page.kind in from_start and page.kind not in walk.after:
                unfinished.remove(page.kind)

    found = Keyed(whole=not unfinished)
    tasks: set[Candidate] = set()
    incomplete: set[tuple[Kind, str]] = set()
    for kind, row in rows:
        task = backlog.candidate((kind, row.priority), row.available_at, row.task_id, now, row.key)
        if row.ahead:
            found.blocked.append(task)
        elif row.last_turn is not None or kind in unfinished:
            # The pages need not have the first task of this key.
            incomplete.add((kind, row.key))
        else:
            tasks.add(task)
    tasks.update(await _heads(tx, session.queue_id, backlog, list(incomplete), now))
    keys: set[str | None] = set()
    for task in in_order(tasks):
        (found.blocked if task.key in keys else found.free).append(task)
        keys.add(task.key)
    return found


def _next_page(walk: KeyWalk, backlog: Backlog, kind: Kind, budget: int) -> sql.KeyPage:
    size = budget if kind in walk.many_keys else PAGE
    return sql.KeyPage(kind, backlog.groups[kind], walk.after.get(kind, ""), size)


def _advance(walk: KeyWalk, page: sql.KeyPage, end: sql.KeyRow | None) -> None:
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
