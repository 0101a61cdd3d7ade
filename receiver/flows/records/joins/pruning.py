"""The SQL with which `receiver prune` finds old joins, and deletes them with their members.

The waiting task needs the members' results, so `receiver.flows.retention.joins` decides by that task's state whether an
old join can go.

Each receiver name (`$names`) can have a view of that task, so the one with the highest version counts.
"""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from orbit.mysql.transaction import Transaction
from receiver.core.records.access import execute_each, sql
from receiver.core.records.join_states import CHORD_PREFIX, OPEN_JOIN_STATES

_JOINS: Final = "receiver_joins AS j FORCE INDEX (PRIMARY)"
_VERSION_COLUMNS: Final = "j.changed_at, j.join_id, j.state, j.run"
"""If these are unchanged, a join is still as it was when it was chosen for deletion."""
_OPEN_STATES: Final = ", ".join(f"'{state}'" for state in OPEN_JOIN_STATES)
_FROM_NEWEST_VIEW: Final = (
    "FROM receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " WHERE v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = o.task_id"
    " ORDER BY v.task_version DESC LIMIT 1"
)
SELECT_ANY: Final = sql("SELECT 1 FROM receiver_joins LIMIT 1")
SELECT_OLD: Final = sql(
    f"SELECT {_VERSION_COLUMNS}, j.operation_key, o.state, o.due_at, o.chosen_queue_id,"
    f" (SELECT v.state {_FROM_NEWEST_VIEW}), (SELECT v.updated_at {_FROM_NEWEST_VIEW})"
    " FROM receiver_joins AS j FORCE INDEX (by_state)"
    " LEFT JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id"
    " WHERE j.state = $state AND j.queue_id IN ($queue_id, '') AND j.changed_at >= $at"
    " AND (j.changed_at > $at OR j.join_id > $after) AND j.changed_at < $before"
    " ORDER BY j.changed_at, j.join_id LIMIT $most"
)
WAITING_KEYS: Final = sql(
    "SELECT operation_key FROM receiver_joins FORCE INDEX (by_state)"
    f" WHERE state IN ({_OPEN_STATES}) AND operation_key IN ($keys)"
)
"""Nothing can release the blocked row of a chord's callback whose key this does not return."""
_LOCK_JOINS: Final = sql(f"SELECT {_VERSION_COLUMNS} FROM {_JOINS} WHERE j.join_id IN ($ids) FOR UPDATE SKIP LOCKED")
LOCK_MEMBERS: Final = sql(
    "SELECT join_id, member_id FROM receiver_members FORCE INDEX (PRIMARY) WHERE join_id IN ($ids)"
    " LIMIT $most FOR UPDATE SKIP LOCKED"
)
DELETE_MEMBER: Final = sql("DELETE FROM receiver_members WHERE join_id = $id AND member_id = $member_id")
_SELECT_WITHOUT_MEMBERS: Final = sql(
    f"SELECT j.join_id FROM {_JOINS} WHERE j.join_id IN ($ids)"
    " AND (SELECT 1 FROM receiver_members AS m FORCE INDEX (PRIMARY) WHERE m.join_id = j.join_id LIMIT 1) IS NULL"
)
DELETE: Final = sql("DELETE FROM receiver_joins WHERE join_id = $id")


class OldJoin(NamedTuple):
    """A join, with its task's row in the outbox and that task's view, as far as they exist.

    `row_at` is the outbox row's `due_at`.
    """

    changed_at: datetime
    id: str
    state: str
    run: int
    key: str | None
    row_state: str | None
    row_at: datetime | None
    chosen_queue_id: str | None
    view_state: str | None
    view_at: datetime | None

    @property
    def is_open_chord(self) -> bool:
        return self.id.startswith(CHORD_PREFIX) and self.state in OPEN_JOIN_STATES


async def delete(joins: Sequence[OldJoin], most: int, tx: Transaction) -> bool:
    """Delete up to `most` members of the joins that have not changed, and each join that has no members left.

    Return whether more members may remain.
    """
    unchanged = {(join.changed_at, join.id, join.state, join.run) for join in joins}
    locked = await tx.fetch(_LOCK_JOINS, {"ids": [join.id for join in joins]})
    ids = [join_id for changed_at, join_id, state, run in locked if (changed_at, join_id, state, run) in unchanged]
    if not ids:
        return False
    deleted_members = await execute_each(tx, DELETE_MEMBER, await tx.fetch(LOCK_MEMBERS, {"ids": ids, "most": most}))
    await execute_each(tx, DELETE, await tx.fetch(_SELECT_WITHOUT_MEMBERS, {"ids": ids}))
    return deleted_members == most
