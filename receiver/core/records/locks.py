"""The rows of `receiver_state` that `transaction.lock` locks.

MySQL's named locks end with the session, and not with the transaction. So a name is mapped to one of ROWS rows, which
belong to no receiver and no queue. Processes of different releases must agree on that row, so neither the hash nor the
number of rows may ever change.
"""

from __future__ import annotations

import zlib
from typing import Final

ROWS: Final = 1024
"""Names that share a row wait for each other. More rows would slow down older releases, which scan the whole table."""

LOCK: Final = (
    "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
    " VALUES ('', '', :row, '', UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE name = name"
)
"""It locks the row like FOR UPDATE, and creates it if it is missing, as at its first use or after a restore."""


def parameters_for(name: str) -> dict[str, str]:
    """Return the parameters of LOCK. Raises TypeError unless `name` is a string."""
    if not isinstance(name, str):
        raise TypeError(f"lock() takes a name as a string, not {type(name).__name__}")
    return {"row": f"lock:{zlib.crc32(name.encode(errors='surrogatepass')) % ROWS}"}
