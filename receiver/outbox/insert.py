"""The text of a task's INSERT, for code without SQLAlchemy."""

# ruff: noqa: S608 - only constants are joined

from typing import Final

# A known key with the same content changes nothing. With other content, the NULL makes MySQL refuse the statement. A
# discarded row has given up its key, so the new task replaces it. MySQL assigns from left to right, so `state` is last.
_DISCARDED: Final = "receiver_outbox.state = 'discarded'"
IF_KNOWN: Final = (
    " AS new ON DUPLICATE KEY UPDATE request_sha256 ="
    f" IF({_DISCARDED} OR receiver_outbox.request_sha256 = new.request_sha256, new.request_sha256, NULL), "
) + ", ".join(
    f"{name} = IF({_DISCARDED}, new.{name}, receiver_outbox.{name})"
    for name in ("handler", "request", "request_bytes", "trace", "reason", "created_at", "due_at", "state")
)

INSERT: Final = (
    "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
    " state, reason, created_at, due_at) VALUES (%(operation_key)s, %(queue_id)s, %(handler)s, UNHEX(%(request_hex)s),"
    " %(request_bytes)s, %(request_sha256)s, %(trace)s, 'waiting', NULL, UTC_TIMESTAMP(6),"
    " SUBDATE(UTC_TIMESTAMP(6), %(priority)s))"
) + IF_KNOWN
"""Its parameters are the values of `row_of`."""
