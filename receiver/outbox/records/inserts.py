"""The SQL text of a task's INSERT into the outbox, and what it does if the task's idempotency key exists already.

If the existing row is the same task, nothing changes. If it is another task, the statement assigns NULL to a NOT NULL
column on purpose, so MySQL refuses it with error 1048. A discarded or pruned row has given up its key, so the new task
replaces it. What counts as the same task depends on the sender:

- For `outbox.task`, it is the whole request (`_BY_CONTENT`). Releases up to 0.4.0 had another default timeout, so for a
  task without a timeout, the digest that they would have stored is accepted too (`_BY_EITHER_CONTENT`).
- For a task that is defined on an App, it is the name and the payload, because a release of the application may change
  the options in the definition (`_BY_PAYLOAD`).
- For an encrypted task, it is the name and a digest of the arguments, because no two ciphertexts are equal
  (`_BY_DIGEST`).
- A result handler can submit a task with a key that is derived from that result. Then it is the name alone, because the
  payload may differ when the function is called again. This is `_BY_PAYLOAD` with zero bytes to compare.

`receiver.outbox.request` computes the parameters.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from orbit.protocol.keys import ARGUMENTS_LABEL
from receiver.core.records.outbox.states import IS_PRUNED, RowState

CompanionWrite: TypeAlias = tuple[str, Mapping[str, Any]]
"""A statement that accompanies a task's INSERT into the outbox: SQL with `%(name)s`, and its parameters.

It runs before that INSERT in the same transaction, as to store a large message, or alone if no task is sent.
It must be idempotent, because it is repeated after a lost connection.
"""

DIGEST_LABEL: Final = ARGUMENTS_LABEL
"""The name of a task's label that has a digest of its arguments.

It is for payloads whose texts differ even if the arguments are equal, because they contain a trace id or are encrypted.
For an encrypted task, the label has one digest for each of the sender's encryption keys.
"""
DIGEST_LENGTH: Final = 16

_IS_FREE: Final = f"(receiver_outbox.state = '{RowState.DISCARDED}' OR {IS_PRUNED})"
_SAME_CONTENT: Final = "receiver_outbox.request_sha256 = new.request_sha256"
# No column has a digest of the payload alone, so the SQL cuts it out of the stored request. The first match of
# BEFORE_PAYLOAD is the right one, because only names precede it, and they contain no quotes.
BEFORE_PAYLOAD, AFTER_PAYLOAD = b',"payload":', b',"recovery_safety":'
_STORED_REQUEST: Final = "CAST(receiver_outbox.request AS BINARY)"
_SAME_PAYLOAD: Final = (
    f"{_SAME_CONTENT} OR receiver_outbox.handler = new.handler AND SHA2(SUBSTRING({_STORED_REQUEST},"
    f" LOCATE(UNHEX('{BEFORE_PAYLOAD.hex()}'), {_STORED_REQUEST}) + {len(BEFORE_PAYLOAD)}, %(payload_bytes)s), 256)"
    " IN (%(sorted_sha256)s, %(written_sha256)s)"
)
PAYLOAD_PARAMETERS: Final = ("payload_bytes", "sorted_sha256", "written_sha256")
"""The parameters of `_SAME_PAYLOAD`: the length of the new payload, and its digests in two forms. `sorted_sha256` is
for the JSON with sorted fields, and `written_sha256` for their original order, as release 0.4.0 has stored it."""
UPSERT_PARAMETERS: Final = (*PAYLOAD_PARAMETERS, "digests_hex", "earlier_sha256")
"""All parameters that only the comparisons use. They are no columns, so SQLAlchemy's INSERT takes them out of a row."""
_BEFORE_DIGEST: Final = f'"{DIGEST_LABEL}":"'.encode()
# Cut the first digest out of the stored request's label, and search for it among the new task's digests. The first is
# the one for the encryption key with which the stored task was encrypted.
_SAME_DIGEST: Final = (
    f"receiver_outbox.handler = new.handler AND LOCATE(SUBSTRING({_STORED_REQUEST},"
    f" LOCATE(UNHEX('{_BEFORE_DIGEST.hex()}'),"
    f" {_STORED_REQUEST}) + {len(_BEFORE_DIGEST)}, {DIGEST_LENGTH}), UNHEX(%(digests_hex)s))"
)


def _build_upsert(is_same_task: str) -> str:
    # MySQL assigns from left to right, and _IS_FREE must see the old row. So the two columns that it reads come last,
    # and the second of them goes by whether the request was replaced.
    replaced = ("handler", "request", "trace", "row_id", "reason", "created_at", "due_at", "state")
    return (
        "AS new ON DUPLICATE KEY UPDATE request_sha256 ="
        f" IF({_IS_FREE}, new.request_sha256, IF({is_same_task}, receiver_outbox.request_sha256, NULL)), "
        # A pruned row stays that of its task. A discarded one may name a task that it was not meant to have.
        f"task_id = IF(receiver_outbox.state = '{RowState.DISCARDED}', NULL, receiver_outbox.task_id), "
        + "".join(f"{name} = IF({_IS_FREE}, new.{name}, receiver_outbox.{name}), " for name in replaced)
        + f"request_bytes = IF({_IS_FREE} OR receiver_outbox.request = new.request,"
        " new.request_bytes, receiver_outbox.request_bytes)"
    )


_BY_CONTENT: Final = _build_upsert(_SAME_CONTENT)
_BY_EITHER_CONTENT: Final = _build_upsert("receiver_outbox.request_sha256 IN (new.request_sha256, %(earlier_sha256)s)")
_BY_PAYLOAD: Final = _build_upsert(_SAME_PAYLOAD)
_BY_DIGEST: Final = _build_upsert(_SAME_DIGEST)

_INSERT: Final = (
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
    " row_id, state, reason, created_at, due_at) VALUES (%(operation_key)s, %(queue_id)s, %(handler)s,"
    " UNHEX(%(request_hex)s), %(request_bytes)s, %(request_sha256)s, %(trace)s, %(row_id)s, {}, UTC_TIMESTAMP(6),"
    " SUBDATE(UTC_TIMESTAMP(6), INTERVAL %(head_start_s)s SECOND)) "
)
"""`{}` stands for the state and the reason. `due_at` is backdated by `head_start_s`, which gives the task its priority.
"""


def upsert_for(row: Mapping[str, Any]) -> str:
    """Return the ON DUPLICATE KEY UPDATE clause for this row. Its extra parameters tell how it is to be compared."""
    if "payload_bytes" in row:
        return _BY_PAYLOAD
    if "digests_hex" in row:
        return _BY_DIGEST
    return _BY_EITHER_CONTENT if "earlier_sha256" in row else _BY_CONTENT


def insert_for(row: Mapping[str, Any]) -> str:
    """Return the INSERT whose parameters are a row of `receiver.outbox.request.build_row`."""
    # A row only brings a state if it waits for other tasks, or a replay has written it.
    state_and_reason = "%(state)s, %(reason)s" if "state" in row else f"'{RowState.WAITING}', NULL"
    return _INSERT.format(state_and_reason) + upsert_for(row)


def query_for_keys(keys: Sequence[str], queue_id: str) -> str:
    """Return a query that finds which of these keys exist. It has no parameters, whose style depends on the driver.

    An empty `queue_id` means that the sender has named no queue, and matches any.
    """
    key_literals = ", ".join(f"_utf8mb4 X'{key.encode().hex()}'" for key in keys)
    in_queue = f" AND queue_id IN ('', '{queue_id}')" if queue_id else ""
    # No caller needs `state`. But if a query only uses the columns of an index, FORCE INDEX also allows a scan of that
    # whole index, which here is the table. MySQL would choose that for many keys, or if its statistics are behind.
    return (
        "SELECT operation_key, state FROM receiver_outbox FORCE INDEX (PRIMARY)"  # noqa: S608 - only hexadecimal digits
        f" WHERE operation_key IN ({key_literals}){in_queue}"
    )
