"""The SQL with which a sender creates the join of a Celery chord, and with which a worker reads it. No I/O.

The join belongs to the *chord's task*, an internal task that waits as a blocked row in the outbox. That task is
released when the header has finished, and then sends the body.

The statements run in the application's transactions, which can have REPEATABLE READ. So each names its one row by the
whole key, and locks no gap in which a receiver must write.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from receiver.core.records.join_states import chord_join_id
from receiver.core.records.outbox.states import NEVER_S, RowState

if TYPE_CHECKING:
    from receiver.outbox.records.inserts import CompanionWrite


_IS_NEW_RUN: Final = "receiver_joins.operation_key <> new.operation_key"
_IS_NEW_OR_UNKNOWN: Final = f"({_IS_NEW_RUN} OR receiver_joins.state = 'unknown')"
# If a join already has this id, there are three cases:
# 1. The application has sent the same chord again with the same ids, as after Celery's `freeze()`. The chord's task
#    then has a new idempotency key (`operation_key`), and a new *run* begins, with `succeeded` and `failed` at 0.
# 2. Members have finished before the chord was written, and have created the join as 'unknown'. It starts to wait now.
# 3. The statement is only repeated, with the same key, and changes nothing.
#
# MySQL assigns from left to right, so `state` and `operation_key`, which the conditions read, come last.
BEGIN: Final = (
    "INSERT INTO receiver_joins (join_id, operation_key, queue_id, any_end, run, size, succeeded, failed, missing,"
    " state, changed_at) VALUES (%(join_id)s, %(key)s, %(queue_id)s, 0, 1, %(size)s, 0, 0, 0, 'waiting',"
    " UTC_TIMESTAMP(6)) AS new ON DUPLICATE KEY UPDATE"
    f" run = IF({_IS_NEW_RUN}, receiver_joins.run + 1, receiver_joins.run),"
    f" succeeded = IF({_IS_NEW_RUN}, 0, receiver_joins.succeeded),"
    f" failed = IF({_IS_NEW_RUN}, 0, receiver_joins.failed),"
    f" size = IF({_IS_NEW_OR_UNKNOWN}, new.size, receiver_joins.size),"
    f" changed_at = IF({_IS_NEW_OR_UNKNOWN}, new.changed_at, receiver_joins.changed_at),"
    f" state = IF({_IS_NEW_OR_UNKNOWN}, new.state, receiver_joins.state),"
    " queue_id = new.queue_id, operation_key = new.operation_key"
)
_SET_SIZE: Final = "UPDATE receiver_joins SET size = %(size)s WHERE join_id = %(join_id)s"
_ADD_MEMBER: Final = (
    "INSERT INTO receiver_members (join_id, member_id, run, added, position, state)"
    " VALUES (%(join_id)s, %(member_id)s, %(run)s, 1, NULL, 'PENDING')"
    " AS new ON DUPLICATE KEY UPDATE member_id = new.member_id"
)
SELECT_RUN: Final = "SELECT run FROM receiver_joins WHERE join_id = %(join_id)s"
SELECT_STATE_AND_KEY: Final = "SELECT state, operation_key FROM receiver_joins WHERE join_id = %(join_id)s"
SELECT_MEMBERS: Final = (
    "SELECT m.member_id, m.position, m.state FROM receiver_joins AS j"
    " STRAIGHT_JOIN receiver_members AS m FORCE INDEX (PRIMARY) ON m.join_id = j.join_id AND m.run = j.run"
    " WHERE j.join_id = %(join_id)s AND m.member_id > %(after)s ORDER BY m.member_id LIMIT %(most)s"
)


def as_blocked_row(row: dict[str, Any]) -> dict[str, Any]:
    """Return the outbox row of a chord's task as blocked.

    A chord needs no periodic check, because each member's result updates the join. So a negative `head_start_s` puts
    the row's next check decades ahead.
    """
    return row | {"state": RowState.BLOCKED.value, "reason": row.get("reason"), "head_start_s": -NEVER_S}


def begin(group_id: str, row: dict[str, Any]) -> CompanionWrite:
    """The statement must commit with the INSERT of `row`, the chord's task."""
    key, queue_id = str(row["operation_key"]), row["queue_id"]
    return BEGIN, {"join_id": chord_join_id(group_id), "key": key, "queue_id": queue_id, "size": None}


def set_size(group_id: str, size: int) -> CompanionWrite:
    """Return the statement that sets the number of members.

    Celery knows that number before it sends the last member. So the join has it by the time that all have finished.
    """
    return _SET_SIZE, {"join_id": chord_join_id(group_id), "size": size}


def add_member(group_id: str, member_id: str, run: int) -> CompanionWrite:
    """Return the statement for Celery's `add_to_chord`, by which a running member adds another one to its chord.

    The new member only gets a row that is marked as `added`. Counting it in the join would lock the join's row, and
    make the results of other members wait. The chord still waits for it; see `receiver.flows.joins`.
    """
    return _ADD_MEMBER, {"join_id": chord_join_id(group_id), "member_id": member_id, "run": run}
