"""The states of a row of `receiver_outbox`, and how its other columns are encoded. No I/O.

Rows of earlier releases have these formats, so they may only be extended. `due_at` orders the index `by_state`, and its
meaning depends on the row:

| row                           | `due_at`                                                               |
|-------------------------------|------------------------------------------------------------------------|
| waiting, new or released      | its place in the order: `created_at`, backdated by priority (1)        |
| waiting, claimed by a relay   | the end of the claim, LEASE_S after its start                          |
| waiting again                 | when a try failed or an operator retried it, so that it goes last      |
| blocked by the option `after` | its next check, at most CHECK_LONGEST_S ahead                          |
| blocked, a chord's callback   | NEVER_S ahead, because the chord's tasks release it as they finish     |
| submitted, refused, discarded | when it got this state; a row that a replay sets aside keeps its place |

(1) The module `order` computes by how much.

A blocked row is *released* when the tasks that it waits for have finished. A receiver also *checks* a row with `after`
from time to time, in case it has missed their ends.

The column `request` can have two JSON documents. The first `request_bytes` bytes are the request to Orbit. In a new
blocked row, the keys of the option `after` follow, until a receiver moves them into the tables of
`receiver.flows.records.joins`. That is because an application executes one statement for a task, and one statement can
only write one table.
"""

import re
from datetime import datetime
from enum import StrEnum
from typing import Annotated, Final

import msgspec


class RowState(StrEnum):
    BLOCKED = "blocked"
    """It waits for other tasks. No relay of any release submits it."""
    WAITING = "waiting"
    """A relay is to submit it."""
    SUBMITTED = "submitted"
    """Orbit has the task `task_id`. The row keeps this state when the task ends, and when its request is pruned."""
    REFUSED = "refused"
    """It is set aside until an operator or a replay decides about it. `reason` says why."""
    DISCARDED = "discarded"
    """It was given up, or is ALREADY_DONE. A new row can take its key."""


NO_QUEUE: Final = ""
"""The queue of a row that names none. It goes to the only queue that has a receiver in the database."""

KEY_REUSED: Final = (
    "Orbit had a task with this key before this row was written, as when a restore has lost an order and a new one"
    " gets its id. That task does not run again. If this is other work, discard it and submit it with a new key."
    " If it is the same work, retry it by its key"
)
"""The `reason` of a refused row whose key belongs to the task of another row. Stored rows have this text."""

SAME_WORK: Final = ""
"""The `reason` of a waiting row that takes Orbit's task with its key as its own, because an operator has said so.

The text is empty, because nothing has kept the row from being submitted.
"""

ALREADY_DONE: Final = "a task with this key has succeeded earlier, and retention has removed it"
"""The `reason` of a row that the relay has discarded as a duplicate. Stored rows have it, so it may not change."""

OTHER_ARGUMENTS: Final = (
    "Orbit has this task with other arguments, as when a replay gives a row another id. It does not run again, and its"
    " result is for those. If that result fits your rows, retry it by its key. Otherwise, discard it"
)
"""The `reason` of a refused row that was written again. Its `task_id` is that task. Stored rows have this text."""

LEASE_S: Final = 15
"""How long other relays leave claimed rows alone. A request to Orbit ends sooner."""
CHECK_SHORTEST_S: Final = 1
CHECK_LONGEST_S: Final = 600
"""The limits of the time between two checks of one blocked row."""
NEVER_S: Final = 50 * 365 * 24 * 3600
"""Fifty years, which stands for never. It is not longer, because OceanBase refuses an interval whose seconds need more
than 32 bits.
"""
CHORDS_AHEAD_S: Final = NEVER_S // 2
"""A blocked row that is due later than this belongs to a chord. So a query can tell the two kinds apart by `due_at`."""

# These are expressions of SQL for the two documents of `request`.
REQUEST_BYTES: Final = "LEFT(CAST(request AS BINARY), request_bytes)"
REQUEST_TEXT: Final = f"CONVERT({REQUEST_BYTES} USING utf8mb4)"
AFTER_KEYS: Final = "SUBSTRING(CAST(request AS BINARY), request_bytes + 1)"
HAS_AFTER_KEYS: Final = "LENGTH(request) > request_bytes"
IS_PRUNED: Final = f"receiver_outbox.state = '{RowState.SUBMITTED}' AND receiver_outbox.request_bytes = 0"
"""The row only remains for the further results that its task can have. Like a discarded one, it gives up its key."""

_KEYS_BOUNDARY: Final = b'}{"keys":['
"""Where a request ends and its keys begin. No valid JSON contains this."""

HAS_VALID_KEY: Final = "HEX(operation_key) NOT REGEXP '^(..)*ED[AB]'"
"""An SQL condition that skips a damaged key. The bytes ED A0 to ED BF begin half of a surrogate pair, which MySQL
stores although it is not valid UTF-8. We could not pass such a key back in a statement to update its row."""

DERIVED_PREFIX: Final = "de71bed0"
"""Marks a key as derived, even after it was stored in the outbox.

If Orbit already has such a key with another payload, an operator can accept that task for the row. The prefix has only
hexadecimal digits, so that the key still has the format of an id. `django.tasks` hands it out as the id of the task's
result.
"""
_DERIVED_KEY: Final = re.compile(DERIVED_PREFIX + "[0-9a-f]{24}")
_Key = Annotated[str, msgspec.Meta(pattern=r"\A[!-~]{1,128}\Z")]


def without_keys(column: bytes) -> bytes:
    request, boundary, _ = column.partition(_KEYS_BOUNDARY)
    return request + boundary[:1]  # the boundary begins with the request's closing brace


def valid_time(value: datetime | str) -> datetime:
    """MySQL can store dates such as 0000-00-00, which the driver returns as strings."""
    return value if isinstance(value, datetime) else datetime.min  # noqa: DTZ901 - the columns have no zone


def is_derived(key: str) -> bool:
    """Whether a stored key is derived, as for a handler's tasks, and for Celery's retries and next steps."""
    return _DERIVED_KEY.fullmatch(key) is not None


class After(msgspec.Struct, frozen=True, omit_defaults=True):
    """With `any_end`, any outcome of the awaited tasks counts, and not only a success."""

    keys: Annotated[tuple[_Key, ...], msgspec.Meta(min_length=1)]
    any_end: bool = False


decode_after: Final = msgspec.json.Decoder(After).decode
"""Decodes the JSON that follows a request. Raises msgspec.MsgspecError if somebody has damaged it."""
