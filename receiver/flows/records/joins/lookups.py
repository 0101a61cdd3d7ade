"""The queries that read joins and members without locks. The functions raise NotCommitted, and are safe to cancel.

A member's id is its task's idempotency key for `after`, and Celery's task id for a chord.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final, NamedTuple

from receiver.core.records.access import RowReader, sql
from receiver.core.records.holds import (
    BLOCKED_ROW_OF_JOIN,
    FROM_MEMBERS_OF_RUN,
    IS_AFTER,
    IS_AFTER_IN_QUEUE,
    MEMBERS_AMONG_IDS,
    MEMBERS_WITH_JOINS,
)
from receiver.core.records.join_states import (
    CHORD_PREFIX,
    COLUMNS,
    PENDING,
    SUCCEEDED,
    Join,
    JoinState,
)
from receiver.core.records.outbox.states import RowState
from receiver.flows.records.blocked import IS_CANCELLED, MAX_CHORDS_SEARCHED

MEMBERS_NAMED: Final = 5

_JOIN_COLUMNS: Final = ", ".join(f"j.{name}" for name in COLUMNS.split(", "))
_JOINS_IN_STATE: Final = "receiver_joins FORCE INDEX (by_state) WHERE state = $state"

BY_ID: Final = sql(f"SELECT {COLUMNS} FROM receiver_joins FORCE INDEX (PRIMARY) WHERE join_id IN ($ids)")
BY_KEY: Final = sql(
    f"SELECT {_JOIN_COLUMNS}"
    f" FROM (SELECT * FROM {_JOINS_IN_STATE} ORDER BY changed_at DESC LIMIT {MAX_CHORDS_SEARCHED}) AS j"
    " WHERE j.operation_key IN ($keys)"
)
COUNT_IN_STATE: Final = sql(f"SELECT COUNT(*) FROM (SELECT 1 FROM {_JOINS_IN_STATE} LIMIT $most) AS found")
NEWEST_IN_STATE: Final = sql(
    f"SELECT {_JOIN_COLUMNS}, o.operation_key IS NOT NULL, {IS_CANCELLED}"
    f" FROM (SELECT * FROM {_JOINS_IN_STATE} ORDER BY changed_at DESC LIMIT $most) AS j"
    f" LEFT JOIN {BLOCKED_ROW_OF_JOIN} ORDER BY j.changed_at DESC"
)
OLDEST_IN_STATE: Final = sql(
    f"SELECT j.*, o.created_at FROM (SELECT {COLUMNS} FROM {_JOINS_IN_STATE} ORDER BY changed_at LIMIT $most) AS j"
    f" LEFT JOIN {BLOCKED_ROW_OF_JOIN}"
)

JOINS_WAITING_FOR: Final = sql(
    f"SELECT m.join_id, m.member_id, o.state, o.reason FROM {MEMBERS_WITH_JOINS} LEFT JOIN receiver_outbox AS o"
    " FORCE INDEX (PRIMARY) ON o.operation_key = m.member_id AND o.queue_id IN ($queue_id, '')"
    f" WHERE m.member_id IN ($keys) AND j.state IN ('waiting', 'held') AND {IS_AFTER_IN_QUEUE}"
)
KEYS_WAITING_FOR: Final = sql(
    f"SELECT j.operation_key FROM {MEMBERS_WITH_JOINS}"
    f" WHERE m.member_id = $key AND j.state IN ('waiting', 'held') AND {IS_AFTER} LIMIT $most"
)
MEMBERS_OF_CHORDS: Final = sql(
    f"{MEMBERS_AMONG_IDS} AND LEFT(m.join_id, {len(CHORD_PREFIX)}) = '{CHORD_PREFIX}' AND j.state <> 'closed'"
)

MEMBERS_BY_ID: Final = sql(f"SELECT member_id, state, added {FROM_MEMBERS_OF_RUN} AND member_id IN ($members)")
MEMBERS_BY_STATE: Final = sql(
    f"SELECT member_id, state {FROM_MEMBERS_OF_RUN} AND state IN ($states) ORDER BY member_id LIMIT {MEMBERS_NAMED}"
)
ANY_ADDED: Final = sql(f"SELECT 1 {FROM_MEMBERS_OF_RUN} AND added AND state = $state LIMIT 1")
HAS_POSITION: Final = sql(f"SELECT 1 {FROM_MEMBERS_OF_RUN} AND position = $position LIMIT 1")
"""Whether the member with this index in a chord's header has a row. The last index shows that all were sent."""
HAS_ENDED: Final = sql(f"SELECT 1 {FROM_MEMBERS_OF_RUN} AND member_id = $member AND state <> '{PENDING}'")

OPEN_MEMBERS: Final = sql(
    "SELECT j.join_id, m.member_id, m.state, o.state, o.reason, v.state FROM receiver_joins AS j FORCE INDEX (PRIMARY)"
    " STRAIGHT_JOIN receiver_members AS m FORCE INDEX (PRIMARY) ON m.join_id = j.join_id AND m.run = j.run"
    " LEFT JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " ON o.operation_key = m.member_id AND (j.queue_id = '' OR o.queue_id IN (j.queue_id, ''))"
    " LEFT JOIN receiver_task_views AS v FORCE INDEX (PRIMARY) ON v.consumer_name IN ($names)"
    " AND v.queue_id = COALESCE(o.chosen_queue_id, o.queue_id) AND v.task_id = o.task_id"
    f" WHERE j.join_id IN ($ids) AND m.state <> '{SUCCEEDED}' AND (m.state <> '{PENDING}' OR v.state IS NOT NULL"
    f" OR o.state IS NULL OR o.state IN ('{RowState.REFUSED}', '{RowState.DISCARDED}') OR o.reason <> '')"
)
"""The members that have not succeeded. A pending one is only returned if its outbox row or its view may have news."""
FIRST_PENDING_MEMBERS: Final = sql(
    "SELECT j.join_id, o.operation_key, o.task_id FROM receiver_joins AS j FORCE INDEX (PRIMARY)"
    " STRAIGHT_JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " WHERE j.join_id IN ($ids) AND o.operation_key = (SELECT m.member_id FROM receiver_members AS m"
    f" FORCE INDEX (PRIMARY) WHERE m.join_id = j.join_id AND m.run = j.run AND m.state = '{PENDING}'"
    " ORDER BY m.join_id, m.member_id LIMIT 1)"  # without join_id, MySQL would read and sort all members
    " AND COALESCE(o.chosen_queue_id, o.queue_id) = $queue_id"
    f" AND o.state = '{RowState.SUBMITTED}' AND o.reason IS NULL"
    " AND (SELECT 1 FROM receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " WHERE v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = o.task_id LIMIT 1) IS NULL"
)
"""For each join with `after`, its first pending member, if that was submitted to Orbit and has no stored result.

One member is enough for the search for stalled tasks. If it ends, a later search gets the next one, and if it never
does, the waiting task can never start. A member whose outbox row is in any other state is left to the relay or to
`receiver.flows.checks`.
"""


class ListedJoin(NamedTuple):
    join: Join
    is_blocked: bool
    is_cancelled: bool


async def fetch_newest(rows: RowReader, state: JoinState, most: int) -> list[ListedJoin]:
    listed = await rows.fetch(NEWEST_IN_STATE, state=state.value, most=most)
    return [
        ListedJoin(Join._make(join), bool(is_blocked), bool(is_cancelled)) for *join, is_blocked, is_cancelled in listed
    ]


async def fetch_by_ids(rows: RowReader, ids: list[str]) -> list[Join]:
    return [Join._make(row) for row in await rows.fetch(BY_ID, ids=ids)]


async def fetch_by_ids_or_keys(
    rows: RowReader, ids: list[str], large_keys: list[str], *states: JoinState
) -> list[Join]:
    """Like `fetch_by_ids`, but also search the newest joins in these states for those with `large_keys`.

    Those are the keys of chords whose callback has a large message. Their outbox rows only refer to that message, which
    is stored elsewhere, and so do not name their joins.
    """
    joins = await fetch_by_ids(rows, ids)
    for state in states:
        joins += map(Join._make, await rows.fetch(BY_KEY, state=state.value, keys=large_keys))
    return joins
