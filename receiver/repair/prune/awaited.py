"""What the tasks with `after` need of the tasks that they wait for.

Such a task reads their results from the outbox and the views. So these rows stay for as long as its join does, and
`joins` removes that once the task cannot run any more. Whether other tasks wait for that task in turn does not matter,
so an endless chain only keeps its last links.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from receiver.outbox import after
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.rows import CALL_S
from receiver.records.access import Rows, if_migrated, sql
from receiver.records.joins.chords import NEVER_S
from receiver.records.joins.states import AFTER, MISSING, PENDING, SUCCEEDED, State

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from receiver.outbox.rows import Entry
    from receiver.repair.prune.tasks import Described

CHORDS_AHEAD_S: Final = NEVER_S // 2
"""Only the blocked row of a chord is due later than this."""
_NEW_AT_ONCE: Final = 5
"""The keys of one row can take more than 1 MB."""

_OF_AFTER: Final = f"LEFT(j.join_id, {len(AFTER)}) = '{AFTER}' AND j.queue_id IN ($queue_id, '')"
NEW_KEYS: Final = sql(
    "SELECT due_at, operation_key, SUBSTRING(CAST(request AS BINARY), request_bytes + 1)"
    f" FROM receiver_outbox FORCE INDEX (by_state) WHERE state = '{after.BLOCKED}' AND queue_id = $queue_id"
    " AND ($at IS NULL OR due_at > $at OR due_at = $at AND operation_key > $after)"
    f" AND due_at < ADDDATE(UTC_TIMESTAMP(6), INTERVAL {CHORDS_AHEAD_S} SECOND) AND LENGTH(request) > request_bytes"
    f" ORDER BY due_at, operation_key LIMIT {_NEW_AT_ONCE}"
)
MEMBERS: Final = sql(
    "SELECT DISTINCT m.member_id FROM receiver_members AS m FORCE INDEX (by_member)"
    " STRAIGHT_JOIN receiver_joins AS j FORCE INDEX (PRIMARY) ON j.join_id = m.join_id AND j.run = m.run"
    f" WHERE m.member_id IN ($keys) AND {_OF_AFTER}"
)
HELD: Final = sql(
    "SELECT j.changed_at, j.join_id, j.run FROM receiver_joins AS j FORCE INDEX (by_state)"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    f" ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id AND o.state = '{after.BLOCKED}'"
    f" WHERE j.state = '{State.HELD}' AND {_OF_AFTER} AND j.failed AND NOT j.any_end"
    " AND ($at IS NULL OR j.changed_at > $at OR j.changed_at = $at AND j.join_id > $after)"
    " ORDER BY j.changed_at, j.join_id LIMIT $most"
)
FAILED_MEMBERS: Final = sql(
    "SELECT member_id FROM receiver_members FORCE INDEX (PRIMARY) WHERE join_id = $id AND run = $run"
    f" AND state NOT IN ('{PENDING}', '{MISSING}', '{SUCCEEDED}') LIMIT $most"
)


class Awaited:
    """Reads the members of one queue. Without their tables, there are none. Raises NotCommitted. Safe to cancel."""

    def __init__(self, lane: Lane | LanePool, queue_id: str) -> None:
        self._queue_id = queue_id
        self._rows = Rows(lane, {"queue_id": queue_id}, CALL_S)

    async def among(self, keys: Iterable[str]) -> set[str]:
        """Return those of these keys whose rows must stay."""
        if not (wanted := set(keys)):
            return set()
        # In the order in which keys move, so that none slips by.
        found = await self._in_requests(wanted, self._queue_id) | await self._in_requests(wanted, NO_QUEUE)
        return found.union(key for (key,) in await if_migrated(self._rows.fetch(MEMBERS, keys=sorted(wanted))) or ())

    async def events(self, events: Sequence[Described]) -> list[Described]:
        """Return those of these events that must stay, with their views."""
        staying = await self.among(key for one in events for key in one.keys)
        return [one for one in events if one.keys & staying]

    async def without(self, entries: Sequence[Entry]) -> list[Entry]:
        """Leave out the rows of the outbox that must stay."""
        staying = await self.among(one.key for one in entries)
        return [one for one in entries if one.key not in staying]

    async def _in_requests(self, wanted: set[str], queue_id: str) -> set[str]:
        """Look at the blocked rows whose joins no receiver has made yet."""
        found: set[str] = set()
        at: datetime | None = None
        last = ""
        while rows := await if_migrated(self._rows.fetch(NEW_KEYS, queue_id=queue_id, at=at, after=last)):
            at, last, _ = rows[-1]
            for _, _, text in rows:
                with suppress(msgspec.MsgspecError):  # the row will be refused
                    found |= wanted.intersection(after.decode(text).keys)
        return found

    async def holding(self, most: int) -> list[str]:
        """Return up to `most` keys of the tasks whose ends hold another task, and which a person can so repair.

        Those that have held one longest come first, because Orbit would remove them first.
        """
        keys: dict[str, None] = {}
        at: datetime | None = None
        last = ""
        while held := await if_migrated(self._rows.fetch(HELD, at=at, after=last, most=most)):
            at, last, _ = held[-1]
            for _, join_id, run in held:
                failed = await self._rows.fetch(FAILED_MEMBERS, id=join_id, run=run, most=most)
                keys |= dict.fromkeys(key for (key,) in failed)
                if len(keys) >= most:
                    return list(keys)[:most]
        return list(keys)
