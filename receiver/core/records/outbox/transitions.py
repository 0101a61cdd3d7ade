"""Every SQL statement that changes `receiver_outbox`.

The two exceptions are the INSERT of senders (`inserts`) and the clean-up of tests (`receiver.outbox.records.testing`).
The package's docstring has the table of state transitions, and names who makes each.

`$unchecked` is `replayed.UNCHECKED`, with which a row's `reason` ends until a replay has compared it with Orbit.
"""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from orbit.mysql.rows import RepeatedRow
from receiver.core.records.access import pyformat_sql, sql
from receiver.core.records.outbox.states import (
    CHECK_LONGEST_S,
    CHECK_SHORTEST_S,
    HAS_AFTER_KEYS,
    KEY_REUSED,
    LEASE_S,
    OTHER_ARGUMENTS,
    REQUEST_TEXT,
    SAME_WORK,
    RowState,
)

WHERE_KEYS: Final = "WHERE queue_id = $queue_id AND operation_key IN ($keys)"
BLOCKED_ROW: Final = f"WHERE operation_key = $key AND queue_id = $queue_id AND state = '{RowState.BLOCKED}'"
RELEASABLE_ROW: Final = f"{BLOCKED_ROW} AND LENGTH(request) <= request_bytes"
"""A blocked row whose own join exists.

Until then, the keys that the row waits for are appended to its `request`. Such a row must not be released: a join that
names it is that of an earlier, discarded task with the same key.
"""

_RECORD_QUEUE: Final = "chosen_queue_id = COALESCE(chosen_queue_id, $chosen)"
_PLACE_IN_LINE: Final = "SUBDATE(UTC_TIMESTAMP(6), INTERVAL $head_start_s SECOND)"

# The relay records Orbit's answer. These two test no state: `claims.record_outcomes` locks and reads the rows first.
# A replay (`restore.derived_tasks`) and an application's tests (`testing.tasks`) use MARK_SUBMITTED without that lock.
MARK_SUBMITTED: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET {_RECORD_QUEUE}, state = '{RowState.SUBMITTED}',"
    f" task_id = ELT(FIELD(operation_key, $keys), $task_ids), reason = NULL, due_at = UTC_TIMESTAMP(6) {WHERE_KEYS}"
)
MARK_FAILED: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET {_RECORD_QUEUE}, state = $state, reason = $reason,"
    f" due_at = UTC_TIMESTAMP(6) {WHERE_KEYS}"
)
HOLD: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET state = '{RowState.REFUSED}', reason = '{OTHER_ARGUMENTS}',"
    " chosen_queue_id = IF(queue_id = '', $own, chosen_queue_id),"
    f" task_id = ELT(FIELD(operation_key, $keys), $task_ids), due_at = UTC_TIMESTAMP(6) {WHERE_KEYS}"
    f" AND state NOT IN ('{RowState.SUBMITTED}', '{RowState.DISCARDED}')"
)
"""Set aside the rows whose tasks Orbit has with other arguments."""
HOLD_RESULT_TEXT: Final = (
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, state,"
    " reason, task_id, created_at, due_at) VALUES (%(key)s, %(queue_id)s, %(handler)s, '', 0, '',"
    f" '{RowState.REFUSED}', '{OTHER_ARGUMENTS}', %(task_id)s, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6)) AS new"
    " ON DUPLICATE KEY UPDATE state = new.state, reason = new.reason, task_id = new.task_id, due_at = new.due_at"
)
"""Set aside a task that has returned another value in a replay, like one with other arguments."""
REPLACE_REASON: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET reason = $reason {WHERE_KEYS} AND state = '{RowState.REFUSED}'"
)

# An operator decides, with a command or on the dashboard.

_ACCEPTED: Final = f"SET state = '{RowState.SUBMITTED}', reason = NULL, due_at = UTC_TIMESTAMP(6)"
_IS_HELD: Final = f"state = '{RowState.REFUSED}' AND reason = '{OTHER_ARGUMENTS}'"
ACCEPT: Final = sql(f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) {_ACCEPTED} {WHERE_KEYS} AND {_IS_HELD}")
"""Let Orbit's task stand for a row that HOLD has set aside."""
ACCEPT_ALL: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (by_state) {_ACCEPTED} WHERE {_IS_HELD} AND queue_id IN ($queue_id, '')"
    " AND COALESCE(chosen_queue_id, $queue_id) = $queue_id"
)
RETRY: Final = sql(
    "UPDATE IGNORE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = UTC_TIMESTAMP(6),"
    f" created_at = IF(state = '{RowState.REFUSED}', due_at, created_at),"
    f" reason = IF(reason IN ('{KEY_REUSED}', '{SAME_WORK}'), '{SAME_WORK}', NULL),"
    f" state = '{RowState.WAITING}',"
    " chosen_queue_id = COALESCE(chosen_queue_id, IF(queue_id = '', $chosen, NULL))"
    f" {WHERE_KEYS} AND state IN ('{RowState.WAITING}', '{RowState.REFUSED}')"
)
"""Make refused and waiting rows due now.

A refused row also gets the present time as `created_at`, so that it is not refused again for its age. MySQL assigns
from left to right, so each IF reads the new `due_at` and the old `state`. IGNORE keeps the statement from failing if a
waiting row's `created_at` is an invalid date, such as 0000-00-00.
"""
DISCARD: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = UTC_TIMESTAMP(6), state = '{RowState.DISCARDED}'"
    f" {WHERE_KEYS} AND state IN ('{RowState.WAITING}', '{RowState.REFUSED}')"
)
DISCARD_BLOCKED: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET state = '{RowState.DISCARDED}', due_at = UTC_TIMESTAMP(6)"
    f" {BLOCKED_ROW}"
)
RESUBMIT: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = UTC_TIMESTAMP(6), state = '{RowState.WAITING}'"
    f" {WHERE_KEYS} AND state = '{RowState.SUBMITTED}'"
)
REFUSE_WAITING: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (by_state) SET state = '{RowState.REFUSED}', reason = $reason,"
    f" due_at = UTC_TIMESTAMP(6) WHERE state = '{RowState.WAITING}' AND queue_id IN ($queue_id, '')"
    " AND COALESCE(chosen_queue_id, $queue_id) = $queue_id"
)

# A stored result, a check or a replay continues a workflow: a Celery chain or chord, or tasks with `after`.

WRITE_STEPS: Final = RepeatedRow(
    sql(
        "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
        " row_id, state, reason, created_at, due_at) VALUES ($key, $queue_id, $handler, $request, $bytes, $sha256,"
        " $trace, $row_id, $state, $reason,"
        f" IF($at < UTC_TIMESTAMP(6) - INTERVAL 1 DAY, $at, UTC_TIMESTAMP(6)), {_PLACE_IN_LINE})"
        " AS new ON DUPLICATE KEY UPDATE operation_key = new.operation_key"
    )
)
"""Insert the tasks that follow from a stored result, such as the next step of a chain.

`$at` is the time of the result. If that is over a day ago, as in a replay, it becomes the rows' `created_at`. The relay
then sees that Orbit may have run such a step and deleted it since, and leaves the row to an operator.
"""
RELEASE: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET state = $state, reason = $reason,"
    f" created_at = UTC_TIMESTAMP(6), due_at = {_PLACE_IN_LINE} {RELEASABLE_ROW}"
)
SEND_COPY: Final = sql(
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
    " state, created_at, due_at) SELECT * FROM (SELECT $copy AS copy_key, queue_id, handler, request, request_bytes,"
    f" request_sha256, trace, '{RowState.WAITING}' AS copy_state, UTC_TIMESTAMP(6) AS copy_created_at,"
    f" {_PLACE_IN_LINE} AS copy_due_at FROM receiver_outbox {RELEASABLE_ROW}) AS copied"
    " ON DUPLICATE KEY UPDATE operation_key = $copy"
)
"""Send a copy of a chord's blocked row under the key `$copy`, to tell Celery that the chord has failed.

The original stays blocked, so that a retry of the chord's failed task can still release it.
"""
REFUSE_BLOCKED: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET state = '{RowState.REFUSED}', reason = $reason,"
    f" due_at = UTC_TIMESTAMP(6) {BLOCKED_ROW}"
)
DISCARD_SUPERSEDED: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET state = '{RowState.DISCARDED}', reason = $reason,"
    f" due_at = UTC_TIMESTAMP(6) {BLOCKED_ROW} AND LOCATE($unchecked, reason)"
)
"""Discard the blocked row of a duplicate chord, but only if a replay has written it (`$unchecked`).

When a replay repeats the code that has sent a chord, Celery gives the chord a new id. Its tasks are not sent again,
because Orbit has them already, and they report to the first id. So the new chord would wait for ever.
"""
POINT_TO_TASK_TEXT: Final = (
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET task_id = %(task_id)s, reason = %(reason)s,"
    f" due_at = IF(state = '{RowState.WAITING}', UTC_TIMESTAMP(6), due_at), state = '{RowState.SUBMITTED}',"
    " chosen_queue_id = IF(queue_id = '', %(queue_id)s, chosen_queue_id)"
    " WHERE operation_key = %(key)s AND queue_id IN (%(queue_id)s, '')"
    " AND COALESCE(chosen_queue_id, %(queue_id)s) = %(queue_id)s AND handler = %(handler)s"
    f" AND state IN ('{RowState.WAITING}', '{RowState.SUBMITTED}')"
    " AND (%(is_final)s OR task_id IS NULL OR LEFT(task_id, 12) <= LEFT(%(task_id)s, 12))"
)
POINT_TO_TASK: Final = pyformat_sql(POINT_TO_TASK_TEXT)
"""Set a row's `task_id`, so that `task.result(key)` and tasks that wait for the key see that task's outcome.

`is_final` is true if that task has succeeded, and its id is then always written. Otherwise, it does not replace the id
of a newer task, because a replay delivers results in any order. The first 12 digits of an id are its creation time.
"""

# Pruning removes a row that it has locked.

DELETE: Final = sql("DELETE FROM receiver_outbox WHERE operation_key = $key AND queue_id = $queue_id")

# The remaining statements leave the state as it is.

REMOVE_REQUEST: Final = sql(
    "UPDATE receiver_outbox SET request = '', request_bytes = 0, trace = NULL"
    " WHERE operation_key = $key AND queue_id = $queue_id"
)
CLAIM: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET {_RECORD_QUEUE},"
    f" due_at = UTC_TIMESTAMP(6) + INTERVAL {LEASE_S} SECOND {WHERE_KEYS}"
)
CLAIM_IN_PLACE: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET {_RECORD_QUEUE}, reason = $reason {WHERE_KEYS}"
)
CHOOSE_QUEUE: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET chosen_queue_id = $own {WHERE_KEYS} AND queue_id = ''"
)
LEAVE_TO_OPERATOR: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET reason = REPLACE(reason, $unchecked, $why)"
    f" {WHERE_KEYS} AND state = '{RowState.REFUSED}'"
)
"""Say `$why` a replay has not found a row's task in Orbit. The row stays refused, and is not compared again."""
NOTE_RESULT_DISCARDED: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET reason = $reason WHERE operation_key = $key"
    f" AND queue_id IN ($queue_id, '') AND state = '{RowState.SUBMITTED}' AND task_id = $task_id"
)
REMOVE_AFTER_KEYS: Final = sql(
    f"UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET request = {REQUEST_TEXT} {BLOCKED_ROW}"
)
POSTPONE_CHECK: Final = sql(
    "UPDATE IGNORE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = ADDDATE(UTC_TIMESTAMP(6),"
    f" INTERVAL GREATEST({CHECK_SHORTEST_S}, LEAST({CHECK_LONGEST_S},"
    f" IF({HAS_AFTER_KEYS}, 0, COALESCE(TIMESTAMPDIFF(SECOND, created_at, UTC_TIMESTAMP(6)), 0)))) SECOND) {WHERE_KEYS}"
)
"""Exponential backoff: a row that is a minute old is checked again in a minute, within the two limits. IGNORE and
COALESCE are for a row with an invalid date, such as 0000-00-00.

A row without a join gets the shortest delay, although it can be old after an outage or a restore. No result can release
it until a check has made its join, and that check can miss a result that is stored at the same moment.
"""
CHECK_NOW: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET due_at = LEAST(due_at, UTC_TIMESTAMP(6))"
    f" WHERE operation_key IN ($keys) AND queue_id IN ($queue_id, '') AND state = '{RowState.BLOCKED}'"
)
