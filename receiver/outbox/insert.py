"""The values by which the INSERT of an app's task recognises the same task; see `receiver.records.outbox.inserts`."""

import hashlib
from typing import Any, Final

import msgspec

from orbit.protocol.encrypted import key_id_in
from orbit.protocol.json import strict
from receiver.handler.origin import REPLAYED_TASK
from receiver.outbox.keys import DerivedKey
from receiver.records.outbox.inserts import AFTER_PAYLOAD, BEFORE_PAYLOAD, DIGEST_LABEL, PAYLOAD_PARAMETERS
from receiver.records.outbox.replayed import unchecked_reason
from receiver.records.outbox.states import RowState


class _Request(msgspec.Struct):
    payload: msgspec.Raw
    handler_version: str = ""
    labels: dict[str, str] | None = None


_decode: Final = msgspec.json.Decoder(_Request).decode


def by_payload(row: dict[str, Any], key: str) -> dict[str, Any]:
    """Return the values of `row_of` for an app's task with this key."""
    if isinstance(key, DerivedKey):
        if (source := REPLAYED_TASK.get()) is not None:
            row = row | {"state": row.get("state", RowState.REFUSED.value), "reason": unchecked_reason(source)}
        return row | _compared(b"", b"")  # every payload begins with nothing
    length = 2 * row["request_bytes"]
    request, after_hex = bytes.fromhex(row["request_hex"][:length]), row["request_hex"][length:]
    task = _decode(request)
    if key_id_in(task.handler_version) and (digests := (task.labels or {}).get(DIGEST_LABEL)):
        return row | {"digests_hex": digests.encode().hex()}
    written = bytes(task.payload)
    # Stored with sorted members, so that equal payloads have equal texts. Rows of 0.4.0 have them as they were written.
    ordered = strict.canonical(strict.parse(written, max_bytes=len(written)))
    request = request.replace(BEFORE_PAYLOAD + written, BEFORE_PAYLOAD + ordered, 1)
    stored = {"request_hex": request.hex() + after_hex, "request_bytes": len(request)}
    return row | stored | _compared(ordered + AFTER_PAYLOAD, written + AFTER_PAYLOAD)


def _compared(ordered: bytes, written: bytes) -> dict[str, Any]:
    values = len(ordered), hashlib.sha256(ordered).hexdigest(), hashlib.sha256(written).hexdigest()
    return dict(zip(PAYLOAD_PARAMETERS, values, strict=True))
