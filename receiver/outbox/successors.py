"""Which task a key stands for after a person has repaired it. No I/O.

A person's retry has the key of its task. A result that is resubmitted sends its work under a new key, so the old one
goes along in a label. In both cases, the key's row comes to name the successor, for `task.result` and for joins.

The `reason` of a submitted row says why its task's view is not its end. Stored rows have these texts, so they may not
change.
"""

from typing import Final

LABEL: Final = "resubmitted_key"

RESUBMITTED: Final = "its result was resubmitted as an ordinary task, which has not ended yet"
UNFOLLOWED: Final = "its result was resubmitted as an ordinary task, whose labels had no room for this key"
RESULT_DISCARDED: Final = "its result was discarded"

FOLLOW: Final = (
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET task_id = %(task_id)s, reason = %(reason)s,"
    " due_at = IF(state = 'waiting', UTC_TIMESTAMP(6), due_at), state = 'submitted',"
    " chosen_queue_id = IF(queue_id = '', %(queue_id)s, chosen_queue_id)"
    " WHERE operation_key = %(key)s AND queue_id IN (%(queue_id)s, '')"
    " AND COALESCE(chosen_queue_id, %(queue_id)s) = %(queue_id)s AND handler = %(handler)s"
    " AND state IN ('waiting', 'submitted')"
    " AND (%(is_final)s OR task_id IS NULL OR LEFT(task_id, 12) <= LEFT(%(task_id)s, 12))"
)
"""Let a key's row name a task. Only a success `is_final`. Anything else leaves a newer task in its place, because a
replay has any order; an id begins with its time."""
