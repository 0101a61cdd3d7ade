"""The text of a task's INSERT, for code without SQLAlchemy, and what it does if the outbox already has the key.

The same task changes nothing. For another one, a NULL makes MySQL refuse the statement. A discarded row has given up
its key, so the new task replaces it. What counts as the same task depends on who asks:

- For `outbox.task`, it is all of the content. A default timeout also equals that of `earlier_form`.
- For an app, it is the name and the payload, because a release may change the options of a definition.
- For an encrypted task, it is the name and a digest of the payload, because no two ciphertexts are equal.
- With a derived key, it is the name alone; see `keys`.
"""

import hashlib
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import msgspec

from orbit.protocol.encrypted import key_id_in
from orbit.protocol.json import strict
from receiver.encryption.cipher import DIGEST_LENGTH
from receiver.handler.origin import REPLAYED_TASK
from receiver.outbox.keys import DIGEST_LABEL, DerivedKey
from receiver.outbox.replayed import unchecked_reason

Write: TypeAlias = tuple[str, Mapping[str, Any]]
"""A statement that runs before a task's INSERT, in the same transaction: SQL with `%(name)s`, and its parameters.

It must be idempotent, because it is repeated after a lost connection.
"""

_DISCARDED: Final = "receiver_outbox.state = 'discarded'"
_SAME_CONTENT: Final = "receiver_outbox.request_sha256 = new.request_sha256"
# No column has a digest of the payload alone. Only names stand before it in the request, and they have no quotes.
_BEFORE, _AFTER = b',"payload":', b',"recovery_safety":'
_STORED: Final = "CAST(receiver_outbox.request AS BINARY)"
_SAME_PAYLOAD: Final = (
    f"{_SAME_CONTENT} OR receiver_outbox.handler = new.handler AND SHA2(SUBSTRING({_STORED},"
    f" LOCATE(UNHEX('{_BEFORE.hex()}'), {_STORED}) + {len(_BEFORE)}, %(payload_bytes)s), 256)"
    " IN (%(sorted_sha256)s, %(written_sha256)s)"
)
PAYLOAD_PARAMETERS: Final = ("payload_bytes", "sorted_sha256", "written_sha256")
_BEFORE_DIGEST: Final = f'"{DIGEST_LABEL}":"'.encode()
# The stored task's first digest is that of the key which has encrypted it.
_SAME_DIGEST: Final = (
    f"receiver_outbox.handler = new.handler AND LOCATE(SUBSTRING({_STORED}, LOCATE(UNHEX('{_BEFORE_DIGEST.hex()}'),"
    f" {_STORED}) + {len(_BEFORE_DIGEST)}, {DIGEST_LENGTH}), UNHEX(%(digests_hex)s))"
)


def _if_known(same: str) -> str:
    # MySQL assigns from left to right, so `state` is last.
    return (
        "AS new ON DUPLICATE KEY UPDATE request_sha256 ="
        f" IF({_DISCARDED}, new.request_sha256, IF({same}, receiver_outbox.request_sha256, NULL)), "
    ) + ", ".join(
        f"{name} = IF({_DISCARDED}, new.{name}, receiver_outbox.{name})"
        for name in ("handler", "request", "request_bytes", "trace", "reason", "created_at", "due_at", "state")
    )


BY_CONTENT: Final = _if_known(_SAME_CONTENT)
BY_EITHER_CONTENT: Final = _if_known("receiver_outbox.request_sha256 IN (new.request_sha256, %(earlier_sha256)s)")
BY_PAYLOAD: Final = _if_known(_SAME_PAYLOAD)
BY_DIGEST: Final = _if_known(_SAME_DIGEST)

_INSERT: Final = (
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
    " state, reason, created_at, due_at) VALUES (%(operation_key)s, %(queue_id)s, %(handler)s, UNHEX(%(request_hex)s),"
    " %(request_bytes)s, %(request_sha256)s, %(trace)s, {}, UTC_TIMESTAMP(6),"
    " SUBDATE(UTC_TIMESTAMP(6), INTERVAL %(head_start_s)s SECOND)) "
)


class _Request(msgspec.Struct):
    payload: msgspec.Raw
    handler_version: str = ""
    labels: dict[str, str] | None = None


_decode: Final = msgspec.json.Decoder(_Request).decode


def insert_for(row: dict[str, Any]) -> str:
    """Return the INSERT whose parameters are the values of `row_of`, or those of `by_payload`."""
    insert = _INSERT.format("%(state)s, %(reason)s" if "state" in row else "'waiting', NULL")
    if "payload_bytes" in row:
        return insert + BY_PAYLOAD
    if "digests_hex" in row:
        return insert + BY_DIGEST
    return insert + (BY_EITHER_CONTENT if "earlier_sha256" in row else BY_CONTENT)


def by_payload(row: dict[str, Any], key: str) -> dict[str, Any]:
    """Return the values of `row_of` for an app's task with this key."""
    if isinstance(key, DerivedKey):
        if (source := REPLAYED_TASK.get()) is not None:
            row = row | {"state": row.get("state", "refused"), "reason": unchecked_reason(source)}
        return row | _compared(b"", b"")  # every payload begins with nothing
    length = 2 * row["request_bytes"]
    request, after_hex = bytes.fromhex(row["request_hex"][:length]), row["request_hex"][length:]
    task = _decode(request)
    if key_id_in(task.handler_version) and (digests := (task.labels or {}).get(DIGEST_LABEL)):
        return row | {"digests_hex": digests.encode().hex()}
    written = bytes(task.payload)
    # Stored with sorted members, so that equal payloads have equal texts. Rows of 0.4.0 have them as they were written.
    ordered = strict.canonical(strict.parse(written, max_bytes=len(written)))
    request = request.replace(_BEFORE + written, _BEFORE + ordered, 1)
    stored = {"request_hex": request.hex() + after_hex, "request_bytes": len(request)}
    return row | stored | _compared(ordered + _AFTER, written + _AFTER)


def _compared(ordered: bytes, written: bytes) -> dict[str, Any]:
    values = len(ordered), hashlib.sha256(ordered).hexdigest(), hashlib.sha256(written).hexdigest()
    return dict(zip(PAYLOAD_PARAMETERS, values, strict=True))
