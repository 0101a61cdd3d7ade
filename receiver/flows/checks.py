"""Look at the blocked rows that have `after`: make the join of a new one, and count the members that have ended unseen.

A member is counted by the transaction that stores its result. But that cannot see a join that is made later or at the
same moment, and a receiver of 0.6.0 counts nothing. Nor does any result say that the outbox has refused a member. So
the views and the outbox are also read: when the join is made, and again whenever its age has doubled. No lock could
replace that, and none is taken on the members' rows.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from receiver.flows import joins
from receiver.flows.decision import MISSING, OPEN, PENDING, SUCCEEDED, Join, State, id_of_after
from receiver.inbox.access import sql
from receiver.outbox import after
from receiver.outbox.outcome import DAMAGED
from receiver.outbox.progress import Progress
from receiver.outbox.request import NO_QUEUE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

CALL_S: Final = 10.0
SHORTEST_S: Final = 1
LONGEST_S: Final = 600
"""The limits of the time between two checks of one row."""
ROWS: Final = 50
_NEW_BYTES: Final = 64 * 1024
"""About so many bytes of keys are moved in one transaction, unless one row has more."""

_BY_KEY: Final = "receiver_outbox FORCE INDEX (PRIMARY)"
_THIS: Final = f"WHERE operation_key = $key AND queue_id = $queue_id AND state = '{after.BLOCKED}'"
_LOCK_DUE: Final = sql(
    "SELECT operation_key, queue_id, LENGTH(request) - request_bytes FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state = '{after.BLOCKED}' AND queue_id = $queue_id AND due_at <= UTC_TIMESTAMP(6)"
    f" ORDER BY due_at LIMIT {ROWS} FOR UPDATE SKIP LOCKED"
)
_POSTPONE: Final = sql(
    f"UPDATE {_BY_KEY} SET due_at = ADDDATE(UTC_TIMESTAMP(6), INTERVAL"
    f" GREATEST({SHORTEST_S}, LEAST({LONGEST_S}, TIMESTAMPDIFF(SECOND, created_at, UTC_TIMESTAMP(6)))) SECOND)"
    " WHERE queue_id = $queue_id AND operation_key IN ($keys)"
)
_LOCK_KEYS: Final = sql(
    f"SELECT SUBSTRING(CAST(request AS BINARY), request_bytes + 1) FROM {_BY_KEY} {_THIS}"
    " AND LENGTH(request) > request_bytes FOR UPDATE"
)
_CUT_KEYS: Final = sql(
    f"UPDATE {_BY_KEY} SET request = CONVERT(LEFT(CAST(request AS BINARY), request_bytes) USING utf8mb4) {_THIS}"
)
_REFUSE: Final = sql(f"UPDATE {_BY_KEY} SET state = 'refused', reason = $reason, due_at = UTC_TIMESTAMP(6) {_THIS}")
_BEGIN: Final = sql(
    "UPDATE receiver_joins SET operation_key = $key, queue_id = $queue_id, any_end = $any_end, run = $run,"
    " size = $size, succeeded = 0, failed = 0, missing = 0, state = 'waiting', changed_at = UTC_TIMESTAMP(6)"
    " WHERE join_id = $id"
)
_OPEN_MEMBERS: Final = sql(
    "SELECT m.member_id, m.state, o.state, o.reason, v.state FROM receiver_joins AS j"
    " STRAIGHT_JOIN receiver_members AS m FORCE INDEX (PRIMARY) ON m.join_id = j.join_id AND m.run = j.run"
    " LEFT JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " ON o.operation_key = m.member_id AND (j.queue_id = '' OR o.queue_id IN (j.queue_id, ''))"
    " LEFT JOIN receiver_task_views AS v FORCE INDEX (PRIMARY) ON v.consumer_name IN ($names)"
    " AND v.queue_id = COALESCE(o.chosen_queue_id, o.queue_id) AND v.task_id = o.task_id"
    f" WHERE j.join_id = $id AND m.state <> '{SUCCEEDED}'"
)
_CANCELLED: Final = sql(
    "SELECT o.operation_key FROM receiver_revocations AS r FORCE INDEX (PRIMARY)"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY) ON o.operation_key = r.target AND o.queue_id = $queue_id"
    " WHERE r.kind = 'key' AND r.target IN ($keys) AND r.queue_id IN ($own, '') AND r.revoked_at >= o.created_at"
)


class _Row(NamedTuple):
    """A blocked row. It has `new_bytes` of keys until its join is made."""

    key: str
    queue_id: str
    new_bytes: int

    @property
    def join_id(self) -> str:
        return id_of_after(self.key, self.queue_id)


class Checks:
    """Checks the rows of a queue, by the views that have the receiver's `names`. Any number can share a table.

    `compare` is called after a release, for a task that was set aside; see `joins.count`.
    """

    def __init__(
        self,
        lanes: Lane | LanePool,
        queue_id: str,
        names: Callable[[], Sequence[str]],
        compare: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._lanes = lanes
        self._queue_id = queue_id
        self._names = names
        self._compare = compare

    async def check_due(self) -> int:
        """Check some rows that are due, and return their number. Raises DatabaseError. Safe to cancel and to repeat."""
        count = 0
        for queue_id in (self._queue_id, NO_QUEUE):
            # In a transaction of its own, because a join is locked before its row. If the next one fails, the row is
            # due again later.
            rows = await self._lanes.run(partial(_claim, queue_id), budget_s=CALL_S)
            await self._check_all(rows)
            count += len(rows)
        return count

    async def check(self, key: str, queue_id: str) -> None:
        """Check one row, whether or not it is due. Raises DatabaseError. Safe to cancel and to repeat."""
        await self._check_all([_Row(key, queue_id, new_bytes=1)])

    async def _check_all(self, rows: Sequence[_Row]) -> None:
        has_doubt = False
        for some in _in_groups(rows):
            has_doubt |= await self._lanes.run(partial(self._check, some), budget_s=CALL_S)
        if has_doubt and self._compare is not None:
            await self._compare()

    async def _check(self, rows: Sequence[_Row], tx: Transaction) -> bool:
        """Return whether a task was released."""
        new = {row.join_id: row for row in rows if row.new_bytes}
        for join in await joins.lock_or_create(tx, new, rows[0].queue_id):
            await _begin(tx, join, new[join.id])
        reports = {row.join_id: await self._news(tx, row) for row in rows}
        asked = {"keys": [row.key for row in rows], "queue_id": rows[0].queue_id, "own": self._queue_id}
        cancelled = {id_of_after(key, rows[0].queue_id) for (key,) in await tx.fetch(_CANCELLED, asked)}
        locked = await joins.lock(tx, cancelled.union(join_id for join_id, news in reports.items() if news))
        for join in locked:
            if join.id in cancelled and join.state in OPEN:
                # A worker finds the revocation and does not call the task, which so gets its result like any other.
                await joins.save(tx, join._replace(state=State.CLOSED))
                await joins.release(tx, join, may_be_replay=False)
        counting = [one for one in locked if one.id not in cancelled]
        return bool(await joins.count(tx, counting, reports, may_be_replay=True))

    async def _news(self, tx: Transaction, row: _Row) -> dict[str, joins.Report]:
        return news_in(await tx.fetch(_OPEN_MEMBERS, {"id": row.join_id, "names": list(self._names())}))


async def _claim(queue_id: str, tx: Transaction) -> list[_Row]:
    rows = [_Row._make(row) for row in await tx.fetch(_LOCK_DUE, {"queue_id": queue_id})]
    if rows:
        await tx.execute(_POSTPONE, {"queue_id": queue_id, "keys": [row.key for row in rows]})
    return rows


def _in_groups(rows: Iterable[_Row]) -> Iterator[list[_Row]]:
    group: list[_Row] = []
    for row in rows:
        if group and row.new_bytes + sum(one.new_bytes for one in group) > _NEW_BYTES:
            yield group
            group = []
        group.append(row)
    if group:
        yield group


async def _begin(tx: Transaction, join: Join, row: _Row) -> None:
    """Move a row's keys into its locked join, unless another process has done so."""
    this = {"key": row.key, "queue_id": row.queue_id}
    found = await tx.fetch(_LOCK_KEYS, this)
    try:
        wanted = after.decode(found[0][0]) if found else None
    except msgspec.MsgspecError:
        await tx.execute(_REFUSE, {**this, "reason": DAMAGED.reason})
        wanted = None
    if wanted is None:
        if join.state == State.UNKNOWN:
            await joins.save(tx, join._replace(state=State.CLOSED))
        return
    run = join.run + (join.state != State.UNKNOWN)  # a key can be used again after a discard
    member = {"join_id": join.id, "run": run, "added": False, "position": None, "state": PENDING}
    await tx.together(
        (_BEGIN, {**this, "id": join.id, "any_end": wanted.any_end, "run": run, "size": len(wanted.keys)}),
        (joins.SAVE_MEMBERS.of([member | {"member_id": key} for key in sorted(wanted.keys)]), {}),
        (_CUT_KEYS, this),
    )


def news_in(rows: Iterable[Sequence[Any]]) -> dict[str, joins.Report]:
    """Return the members whose rows in the outbox and the views say more than the join knows. No I/O.

    A view only gives a member its first end, or its success. The join may know of a person's retry that has failed.
    """
    known: dict[str, str] = {}
    found: dict[str, set[str]] = defaultdict(set)
    for member, state, in_outbox, reason, in_view in rows:
        known[member] = state
        if in_outbox is None:
            found[member].add(MISSING)
        elif in_view is None and Progress(in_outbox, reason, None, None, None, None).set_aside:
            found[member].add(in_outbox.upper())
        else:
            found[member].add(in_view or PENDING)
    news = {}
    for member, states in found.items():
        state = SUCCEEDED if SUCCEEDED in states else min(states - {PENDING}, default=PENDING)
        is_from_result = known[member] not in {PENDING, MISSING, "REFUSED", "DISCARDED"}
        if state != known[member] and (state == SUCCEEDED or not is_from_result):
            news[member] = joins.Report(state)
    return news
