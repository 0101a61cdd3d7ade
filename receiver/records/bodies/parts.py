"""Write and read the parts of a message, with any driver."""

from typing import Final

INSERT_PART: Final = (
    "INSERT INTO receiver_bodies (sha256, part, operation_key, queue_id, content, written_at)"
    " VALUES (%(sha256)s, %(part)s, %(operation_key)s, %(queue_id)s, %(content)s,"
    " ADDDATE(UTC_TIMESTAMP(6), INTERVAL %(ahead_s)s SECOND))"
    " AS new ON DUPLICATE KEY UPDATE written_at = new.written_at"
)
READ_PARTS: Final = "SELECT CAST(content AS BINARY) FROM receiver_bodies WHERE sha256 = %(sha256)s ORDER BY part"
