"""The rows of `receiver_state` that calls of a handler lock: the receiver's turn, and the names of `transaction.lock`.

MySQL's named locks end with the session, and not with the transaction. So a name is mapped to one of ROWS rows, which
belong to no receiver and no queue. Processes of different releases must agree on that row, so neither the hash nor the
number of rows may ever change.
"""

from __future__ import annotations

import zlib
from enum import Enum, auto
from typing import Final

from orbit.mysql.statement import Statement

ROWS: Final = 1024
"""Names that share a row wait for each other."""

_ROW: Final = (
    "INTO receiver_state (consumer_name, queue_id, name, value, updated_at) VALUES ('', '', {}, '', UTC_TIMESTAMP(6))"
)
# Both create the row if it is missing, as at its first use or after a restore. Otherwise, the duplicate key locks it.
_EXCLUSIVELY: Final = f"INSERT {_ROW} ON DUPLICATE KEY UPDATE name = name"
_SHARED: Final = f"INSERT IGNORE {_ROW}"


SHARE_IF_FREE: Final = Statement(
    "SELECT 1 FROM receiver_state WHERE consumer_name = '' AND queue_id = '' AND name = %s FOR SHARE SKIP LOCKED",
    ("name",),
)
"""It never waits. It finds no row if a call has the row exclusively, or is waiting for that."""

NEEDS_TABLE: Final = (
    "a handler needs the table receiver_state: run `receiver migrate`, and grant SELECT, INSERT and UPDATE on it"
)


class TurnMode(Enum):
    SHARED = auto()
    EXCLUSIVE = auto()


def lock_name(name: str) -> str:
    """Return the statement of `transaction.lock`. Raises TypeError unless `name` is a string."""
    if not isinstance(name, str):
        raise TypeError(f"lock() takes a name as a string, not {type(name).__name__}")
    return _EXCLUSIVELY.format(f"'lock:{zlib.crc32(name.encode(errors='surrogatepass')) % ROWS}'")


def turn_row(receiver_name: str) -> str:
    return f"turn:{receiver_name}"


def lock_turn(receiver_name: str, mode: TurnMode, *, is_oceanbase: bool) -> str:
    """Return the statement that locks a receiver's turn, for all its queues. OceanBase has no shared row locks."""
    # In hexadecimal digits, the name reads the same in every `sql_mode` that the application may have.
    row = f"_utf8mb4 X'{turn_row(receiver_name).encode().hex()}'"
    return (_SHARED if mode is TurnMode.SHARED and not is_oceanbase else _EXCLUSIVELY).format(row)
