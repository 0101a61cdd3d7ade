"""The SQL that writes and reads a large Celery message, which is stored in numbered parts in `receiver_bodies`.

The statements work with any driver.

Pruning deletes a message whose task is not in the outbox. Some tasks, such as the next step of a chain, are only
written there some time after their message. Their sender passes `ahead_s`, which moves `written_at` that many seconds
into the future, so that pruning leaves the message alone meanwhile.
"""

from typing import Final

INSERT_PART: Final = (
    "INSERT INTO receiver_bodies (sha256, part, operation_key, queue_id, content, written_at)"
    " VALUES (%(sha256)s, %(part)s, %(operation_key)s, %(queue_id)s, %(content)s,"
    " ADDDATE(UTC_TIMESTAMP(6), INTERVAL %(ahead_s)s SECOND))"
    " AS new ON DUPLICATE KEY UPDATE written_at = new.written_at"
)
READ_PARTS: Final = "SELECT CAST(content AS BINARY) FROM receiver_bodies WHERE sha256 = %(sha256)s ORDER BY part"
