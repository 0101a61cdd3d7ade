"""The rows of `receiver_state` that calls of a handler lock: the receiver's turn, and the names of `transaction.lock`.

MySQL's named locks end with the session, and not with the transaction. So a name is mapped to one of ROWS rows, which
belong to no receiver and no queue. Neighbouring releases must agree on that row.
"""

from __future__ import annotations

import unicodedata
import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

ROWS: Final = 1024
"""Names that share a row wait for each other."""

NEEDS_TABLE: Final = (
    "a handler needs the table receiver_state: run `receiver migrate`, and grant SELECT, INSERT and UPDATE on it"
)

_INTO: Final = "INTO receiver_state (consumer_name, queue_id, name, value, updated_at) VALUES"
_ROW: Final = "('', '', {}, '', UTC_TIMESTAMP(6))"
# Both create the row if it is missing, as at its first use or after a restore. Otherwise, the duplicate key locks it.
_EXCLUSIVELY: Final = f"INSERT {_INTO} {{}} ON DUPLICATE KEY UPDATE name = name"
_SHARED: Final = f"INSERT IGNORE {_INTO} {{}}"

_UNDECOMPOSED: Final = str.maketrans(
    {"æ": "ae", "œ": "oe", "ø": "o", "ð": "d", "đ": "d", "ħ": "h", "ł": "l", "\N{MIDDLE DOT}": ""}
)
"""Letters that MySQL's default collation takes for accented ones, but Unicode does not decompose."""


def fold(name: str) -> str:
    """Return a name without its case, accents and trailing blanks, by which MySQL may find the same row."""
    decomposed = unicodedata.normalize("NFKD", unicodedata.normalize("NFKD", name).casefold())
    return "".join(part for part in decomposed if not unicodedata.combining(part)).translate(_UNDECOMPOSED).rstrip()


def rows_of(*names: str) -> frozenset[int]:
    """Return the numbers of the rows that stand for these names. Raises TypeError unless they are strings."""
    for name in names:
        if not isinstance(name, str):
            raise TypeError(f"lock() takes a name as a string, not {type(name).__name__}")
    # Processes of 0.14.0 only lock the row of the name as it is spelt.
    forms = [*map(fold, names), *names]
    return frozenset(zlib.crc32(form.encode(errors="surrogatepass")) % ROWS for form in forms)


def lock_rows(rows: Iterable[int]) -> str:
    """Return the statement of `transaction.lock`."""
    return _EXCLUSIVELY.format(", ".join(_ROW.format(f"'lock:{row}'") for row in sorted(rows)))


def turn_row(receiver_name: str) -> str:
    return f"turn:{receiver_name}"


def lock_turn(receiver_name: str, *, shared: bool) -> str:
    """Return the statement that locks a receiver's turn, for all its queues."""
    # In hexadecimal digits, the name reads the same in every `sql_mode` that the application may have.
    row = _ROW.format(f"_utf8mb4 X'{turn_row(receiver_name).encode().hex()}'")
    return (_SHARED if shared else _EXCLUSIVELY).format(row)
