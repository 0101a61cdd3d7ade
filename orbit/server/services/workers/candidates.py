"""Find the next tasks that a worker can do, without locks.

`search` reads tasks without a key. Those with a key are read in the order of `tasks.key_turn`, about PAGES pages of
PAGE tasks in one search. The next search of the session continues there, and begins again where the delayed tasks
begin. So a search does not take longer if many tasks are delayed or wait for the same key. If it cannot read all keys,
tasks with other keys may have to wait for one of the next searches, which follow soon. They end when they have
read all keys and found nothing. If a key has become free behind the walk, the node's lookout causes the next lap.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from orbit.server.decide.backlog import Candidate, Kind, in_order
from orbit.server.records import claims as claim_sql
from orbit.server.services.workers.search import Search

if TYPE_CHECKING:
    from orbit.mysql.transaction import Answer, Transaction
    from orbit.protocol.worker.frames import Capability
    from orbit.server.platform import Platform
    from orbit.server.services.workers.instances import Session

PAGE: Final = 64
PAGES: Final = 8


@dataclass(frozen=True, slots=True)
class Candidates:
    """Tasks in order. `whole` is true if all tasks were searched, so only `count` limits the result.

    `remembered` is true if they are from an earlier search, so a new one may find others. The search has left out the
    kinds that were `paused`.
    """

    task_ids: Sequence[str]
    whole: bool = True
    remembered: bool = False
    paused: frozenset[Kind] = frozenset()


async def without_keys(tx: Transaction, search: Search, answers: Sequence[Answer], wanted: int) -> Candidates | None:
    """Finish a search. None if tasks with keys are waiting, which only `look` finds."""
    found = await search.finish(tx, answers, wanted)
    if found.keyed:
        return None
    return Candidates([one.task_id for one in found.tasks], remembered=found.remembered, paused=search.paused)


async def look(platform: Platform, session: Session, count: int, wanted: int) -> Candidates:
    """Find the first `count` tasks for the session's worker, with at most one for each key.

    It may find only the `wanted` ones if more would need further reads. Raises the errors of `LanePool.read`. Safe to
    cancel.
    """

    async def work(tx: Transaction) -> Candidates:
        search = Search(platform.limits, session, count)
        answers = await tx.together(*search.questions) if search.questions else []
        tasks, keyed, remembered = await search.finish(tx, answers, wanted)
        whole = True
        walk = session.key_walk
        walk.keys_wait = bool(keyed)
        for capability in keyed:
            keys, all_keys = await _free_keys(tx, session, capability, count, max(1, PAGES // len(keyed)))
            whole &= all_keys
            if keys:
                # The pages need not have the first task of a key.
                heads = {"capabilities": claim_sql.heads_text(capability, keys), "queue_id": session.queue_id}
                group = session.backlog.groups[
                    capability.handler, capability.handler_version, capability.payload_version
                ]
                tasks += [Candidate._make((*row, group)) for row in await tx.fetch(claim_sql.HEADS, heads)]
        task_ids = [one.task_id for one in session.backlog.turns.first(_one_for_each_key(tasks), count)]
        if not task_ids and all(walk.laps.get(one) for one in keyed):
            whole = True
            walk.after.clear()
        if task_ids or whole:
            walk.laps.clear()
        return Candidates(task_ids, whole, remembered, search.paused)

    return await platform.read(work)


def _one_for_each_key(tasks: Sequence[Candidate]) -> list[Candidate]:
    """Sort the tasks. Keep only the first one of each key, because the others must wait for it."""
    first: dict[object, Candidate] = {}
    for one in in_order(tasks):
        first.setdefault(one.key or one, one)
    return list(first.values())


async def _free_keys(
    tx: Transaction, session: Session, capability: Capability, count: int, pages: int
) -> tuple[set[str | None], bool]:
    """Continue the session's walk. Return the free keys that may have the first tasks, and whether all were read."""
    walk, laps = session.key_walk.after, session.key_walk.laps
    parameters: dict[str, Any] = {**capability.to_body(), "queue_id": session.queue_id, "page": PAGE, "count": count}
    tasks: list[Candidate] = []
    cut: set[str | None] = set()
    from_start = whole = False
    for _ in range(pages):
        after = walk.pop(capability, "")
        from_start = from_start or not after
        page = await tx.fetch(claim_sql.KEYED_PAGE, parameters | {"after": after})
        for row in page:
            size, available_at, turn, free_key = row
            if available_at is not None:
                tasks.append(Candidate(*row))
            elif size == PAGE:
                walk[capability] = turn
                cut.add(free_key)  # more tasks with this key may follow, including those with higher priorities
        if not after or capability in laps:
            laps[capability] = laps.get(capability) or capability not in walk
        if whole := from_start and capability not in walk:
            break
    return {one.key for one in _one_for_each_key(tasks)[:count]} | (cut - {None}), whole
