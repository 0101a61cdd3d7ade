"""A local cache of the receipts that earlier attempts of a task have left, so that skipping a step needs no query.

The cache also remembers which receipts this attempt has used. Otherwise, a key that a task uses twice would be an error
in the first attempt, and be skipped in silence in the second. It is a temporary SQLite database, whose memory is
bounded for any number of steps: what exceeds SQLite's own cache goes to a file without a name.
"""

from __future__ import annotations

import threading
import weakref
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

_CACHE_KIB: Final = 16 * 1024


class ReceiptCache:
    """The cache of one attempt. It is safe in any thread, and costs nothing until the first step is skipped."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._needs_copy = True

    def load(self, pages: Iterable[list[tuple[str, str]]]) -> None:
        """`pages` queries MySQL as it is iterated. Only the first call iterates it, unless that call fails."""
        with self._lock:
            database = self._open_database()
            if not self._needs_copy:
                return
            self._needs_copy = False
        try:
            # The lock is not held while a page is fetched. An async step lets other steps run in the same thread while
            # it waits for MySQL, and these would block on the lock.
            for page in pages:
                with self._lock:
                    database.executemany("INSERT OR IGNORE INTO copied VALUES (?, ?)", page)
        except BaseException:
            self._needs_copy = True
            raise

    def value_of(self, step: str) -> str | None:
        """Return a step's stored value, or None if the cache lacks it. MySQL may still have a receipt then."""
        if self._database is None:
            return None
        with self._lock:
            row = self._database.execute("SELECT value FROM copied WHERE step = ?", (step,)).fetchone()
        return row[0] if row else None

    def mark_used(self, step: str) -> bool:
        """Note that this attempt skips a step. Return False if it has skipped that step before: the key is reused."""
        with self._lock:
            return self._open_database().execute("INSERT OR IGNORE INTO used VALUES (?)", (step,)).rowcount == 1

    def _open_database(self) -> sqlite3.Connection:
        """The caller must hold the lock."""
        import sqlite3  # most workers never skip a step

        if self._database is None:
            database = sqlite3.connect("", check_same_thread=False)
            weakref.finalize(self, database.close)
            database.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
            database.execute("CREATE TABLE copied (step TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID")
            database.execute("CREATE TABLE used (step TEXT PRIMARY KEY) WITHOUT ROWID")
            self._database = database
        return self._database
