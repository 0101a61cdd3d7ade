"""Look at the blocked rows that have `after`: make the join of a new one, and count the members that have ended unseen.

A member is counted by the transaction that stores its result. But that cannot see a join that is made later or at the
same moment, and a receiver of 0.6.0 counts nothing. Nor does any result say that the outbox has refused a member. So
the views and the outbox are also read: when the join is made, and again whenever its age has doubled. No lock could
replace that, and none is taken on the members' rows.

Two things cannot wait for that time, so each round looks for them: a row that was cancelled, and one that could not be
released because the application had locked it.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import defaultdict, deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from receiver.flows import joins
from receiver.outbox import after, successors
from receiver.outbox.activity import note_write
from receiver.outbox.outcome import DAMAGED
from receiver.outbox.progress import Progress
from receiver.outbox.request import NO_QUEUE
from receiver.records.access import Rows, sql
from receiver.records.joins.states import MISSING, OPEN, PENDING, SUCCEEDED, Join, State, id_of_after

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

CALL_S: Final = 10.0
SHORTEST_S: Final = 1
LONGEST_S: Final = 600
"""The limits of the time between two checks of one row."""
ROWS: Final = 50
_MEMBERS: Final = 1000
"""About so many members are looked at in one transaction, unless one row has more."""
_KEY_BYTES: Final = 35
"""What a usual key adds to a new row."""
_CANCELLATIONS: Final = 1000
"""Each round looks at so many of the newest revocations. The row of any other waits for its usual check."""

_BY_KEY: Final = "receiver_outbox FORCE INDEX (PRIMARY)"
_THIS: Final = f"WHERE operation_key = $key AND queue_id = $queue_id AND state = '{after.BLOCKED}'"
_NEW_BYTES: Final = "IF(LENGTH(o.request) > o.request_bytes, LENGTH(o.request) - o.request_bytes, 0)"
_LOCK_DUE: Final = sql(
    f"SELECT operation_key, queue_id, {_NEW_BYTES} FROM receiver_outbox AS o FORCE INDEX (by_state)"
    f" WHERE state = '{after.BLOCKED}' AND queue_id = $queue_id AND due_at <= UTC_TIMESTAMP(6)"
    " AND HEX(operation_key) NOT REGEXP '^(..)*ED[AB]'"  # as in `receiver.outbox.claims`
    f" ORDER BY due_at LIMIT {ROWS} FOR UPDATE SKIP LOCKED"
)
# IGNORE and COALESCE are for a row with an impossible date.
_AGE_S: Final = "COALESCE(TIMESTAMPDIFF(SECOND, created_at, UTC_TIMESTAMP(6)), 0)"
_POSTPONE: Final = sql(
    f"UPDATE IGNORE {_BY_KEY} SET due_at = ADDDATE(UTC_TIMESTAMP(6),"
    f" INTERVAL GREATEST({SHORTEST_S}, LEAST({LONGEST_S}, {_AGE_S})) SECOND)"
    " WHERE queue_id = $queue_id AND operation_key IN ($keys)"
)
_URGENT: Final = sql(
    "(SELECT operation_key, queue_id, 0 FROM receiver_joins FORCE INDEX (by_state)"
    f" WHERE state = '{State.READY}' AND queue_id IN ($own, '') ORDER BY changed_at DESC LIMIT {ROWS})"
    f" UNION (SELECT o.operation_key, o.queue_id, {_NEW_BYTES} FROM"
    " (SELECT kind, target, queue_id, revoked_at FROM receiver_revocations FORCE INDEX (by_time)"
    f" WHERE revoked_at > SUBDATE(UTC_TIMESTAMP(6), INTERVAL {LONGEST_S} SECOND)"
    f" ORDER BY revoked_at DESC LIMIT {_CANCELLATIONS}) AS r"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY) ON o.operation_key = r.target"
    " WHERE r.kind = 'key' AND r.queue_id IN ($own, '') AND o.queue_id IN ($own, '')"
    f" AND o.state = '{after.BLOCKED}' AND r.revoked_at >= o.created_at)"
)
_SIZES: Final = sql("SELECT join_id, size FROM receiver_joins FORCE INDEX (PRIMARY) WHERE join_id IN ($ids)")
_READY: Final = sql(
    f"SELECT join_id FROM receiver_joins FORCE INDEX (PRIMARY) WHERE join_id IN ($ids) AND state = '{State.READY}'"
)
_TRY_LOCK_KEYS: Final = sql(
    f"SELECT SUBSTRING(CAST(request AS BINARY), request_bytes + 1) FROM {_BY_KEY} {_THIS}"
    " AND LENGTH(request) > request_bytes FOR UPDATE SKIP LOCKED"
)
_CUT_KEYS: Final = sql(
    f"UPDATE {_BY_KEY} SET request = CONVERT(LEFT(CAST(request AS BINARY), request_bytes) USING utf8mb4) {_THIS}"
)
_REFUSE: Final = sql(f"UPDATE {_BY_KEY} SET state = 'refused', reason = $reason, due_at = UTC_TIMESTAMP(6) {_THIS}")
_BEGIN: Final = sql(
    "UPDATE receiver_joins SET operation_key = $key, queue_id = $queue_id, any_end = $any_end, run = $run,"
    " size = $size, succeeded = 0, failed = 0, missing = 0, state = 'waiting', changed_at = UTC_TIMESTAMP(6),"
    " blocked_at = NULL WHERE join_id = $id"
)
_OPEN_MEMBERS: Final = sql(
    "SELECT j.join_id, m.member_id, m.state, o.state, o.reason, v.state FROM receiver_joins AS j FORCE INDEX (PRIMARY)"
    " STRAIGHT_JOIN receiver_members AS m FORCE INDEX (PRIMARY) ON m.join_id = j.join_id AND m.run = j.run"
    " LEFT JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " ON o.operation_key = m.member_id AND (j.queue_id = '' OR o.queue_id IN (j.queue_id, ''))"
    " LEFT JOIN receiver_task_views AS v FORCE INDEX (PRIMARY) ON v.consumer_name IN ($names)"
    " AND v.queue_id = COALESCE(o.chosen_queue_id, o.queue_id) AND v.task_id = o.task_id"
    f" WHERE j.join_id IN ($ids) AND m.state <> '{SUCCEEDED}' AND (m.state <> '{PENDING}' OR v.state IS NOT NULL"
    " OR o.state IS NULL OR o.state IN ('refused', 'discarded') OR o.reason IS NOT NULL)"
)
"""The members that have not succeeded, except for those of which nothing at all is known."""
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
        self._rows = Rows(lanes, {}, CALL_S)
        self._queue_id = queue_id
        self._names = names
        self._compare = compare

    async def check_due(self) -> int:
        """Check the urgent rows and some that are due, and return the number of the latter.

        Raises DatabaseError. Safe to cancel and to repeat.
        """
        due = []
        for queue_id in (self._queue_id, NO_QUEUE):
            # In a transaction of its own, because a join is locked before its row. If the next one fails, the row is
            # due again later.
            due += await self._lanes.run(partial(_claim, queue_id), budget_s=CALL_S)
        urgent = map(_Row._make, await self._rows.fetch(_URGENT, own=self._queue_id))
        await self._check_all(list(dict.fromkeys([*urgent, *due])))
        return len(due)

    async def check(self, key: str, queue_id: str) -> None:
        """Check one row, whether or not it is due. Raises DatabaseError. Safe to cancel and to repeat."""
        await self._check_all([_Row(key, queue_id, new_bytes=1)])

    async def _check_all(self, rows: Sequence[_Row]) -> None:
        """Raise the first error, but only after all other rows have had their turn."""
        sizes = dict(await self._rows.fetch(_SIZES, ids=[row.join_id for row in rows]))
        groups = deque(_in_groups(rows, sizes))
        has_released, failure = False, None
        while groups:
            group = groups.popleft()
            try:
                has_released |= await self._lanes.run(partial(self._check, group), budget_s=CALL_S)
            except (NotCommitted, CommitUnconfirmed) as error:
                failure = failure or error
                groups.extend([row] for row in group if len(group) > 1)
        if (has_released or isinstance(failure, CommitUnconfirmed)) and self._compare is not None:
            await self._compare()
        if failure is not None:
            raise failure

    async def _check(self, rows: Sequence[_Row], tx: Transaction) -> bool:
        """Check one of `_in_groups`, and return whether a task was released."""
        queue_id, by_id = rows[0].queue_id, {row.join_id: row for row in rows}
        if rows[0].new_bytes:
            for join in await joins.lock_or_create(tx, by_id, queue_id):
                await _begin(tx, join, by_id[join.id])
        members, revoked, ready = await tx.together(
            (_OPEN_MEMBERS, {"ids": list(by_id), "names": list(self._names())}),
            (_CANCELLED, {"keys": [row.key for row in rows], "queue_id": queue_id, "own": self._queue_id}),
            (_READY, {"ids": list(by_id)}),
        )
        reports = news_in(members.rows)
        cancelled = {id_of_after(key, queue_id) for (key,) in revoked.rows}
        locked = await joins.lock(tx, cancelled.union(reports, (join_id for (join_id,) in ready.rows)))
        for join in locked:
            # A worker finds the revocation and does not call the task, which so gets its result like any other.
            if join.id in cancelled and join.state in OPEN and await joins.release(tx, join, may_be_replay=False):
                await joins.save(tx, join._replace(state=State.CLOSED))
        counting = [one for one in locked if one.id not in cancelled]
        released = await joins.count(tx, counting, reports, may_be_replay=True)
        if released or cancelled:
            tx.when_over(lambda _: note_write())
        return bool(released)


async def _claim(queue_id: str, tx: Transaction) -> list[_Row]:
    rows = [_Row._make(row) for row in await tx.fetch(_LOCK_DUE, {"queue_id": queue_id})]
    if rows:
        await tx.execute(_POSTPONE, {"queue_id": queue_id, "keys": [row.key for row in rows]})
    return rows


def _in_groups(rows: Iterable[_Row], sizes: Mapping[str, int | None]) -> Iterator[list[_Row]]:
    """Divide rows among transactions. New ones stay apart, so that each transaction locks all its joins at once."""
    alike: dict[tuple[str, bool], list[_Row]] = defaultdict(list)
    for row in rows:
        alike[row.queue_id, bool(row.new_bytes)].append(row)
    for some in alike.values():
        group: list[_Row] = []
        members = 0
        for row in some:
            size = row.new_bytes // _KEY_BYTES or sizes.get(row.join_id) or 0
            if group and (members + size > _MEMBERS or len(group) == ROWS):
                yield group
                group, members = [], 0
            group.append(row)
            members += size
        yield group


async def _begin(tx: Transaction, join: Join, row: _Row) -> None:
    """Move a row's keys into its locked join, unless another process has done so, or has locked the row."""
    this = {"key": row.key, "queue_id": row.queue_id}
    found = await tx.fetch(_TRY_LOCK_KEYS, this)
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
    keys = sorted(set(wanted.keys))
    await tx.together(
        (_BEGIN, {**this, "id": join.id, "any_end": wanted.any_end, "run": run, "size": len(keys)}), (_CUT_KEYS, this)
    )
    for start in range(0, len(keys), joins.MEMBERS_AT_ONCE):
        some = keys[start : start + joins.MEMBERS_AT_ONCE]
        await tx.execute(joins.SAVE_MEMBERS.of([member | {"member_id": key} for key in some]))


def news_in(rows: Iterable[Sequence[Any]]) -> dict[str, dict[str, joins.Report]]:
    """Return the reports of the members whose rows in the outbox and the views say more than their joins know. No I/O.

    A view only gives a member its first end, or its success. The join may know of a person's retry that has failed.
    """
    found: dict[tuple[str, str, str], set[str]] = defaultdict(set)
    for join_id, member, known, *about in rows:
        found[join_id, member, known].add(_state_of(*about))
    news: dict[str, dict[str, joins.Report]] = defaultdict(dict)
    for (join_id, member, known), states in found.items():
        state = SUCCEEDED if SUCCEEDED in states else min(states - {PENDING}, default=PENDING)
        is_from_result = known not in {PENDING, MISSING, "REFUSED", "DISCARDED"}
        if state != known and (state == SUCCEEDED or not is_from_result):
            news[join_id][member] = joins.Report(state)
    return news


def _state_of(in_outbox: str | None, reason: str | None, in_view: str | None) -> str:
    """Return a member's state by one row of the outbox, and by the view of that row's task."""
    if in_outbox is None or reason == successors.UNFOLLOWED:
        return MISSING
    if reason == successors.RESUBMITTED:
        return PENDING
    if in_view is not None:
        return in_view
    if reason == successors.RESULT_DISCARDED:
        return "DISCARDED"
    return in_outbox.upper() if Progress(in_outbox, reason, None, None, None, None).set_aside else PENDING
