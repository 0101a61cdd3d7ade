"""A run's copy of the receipts that other attempts have left, so that skipping a step needs no round trip.

It also remembers which of them the run has used. Otherwise, a key that a task uses twice would be an error in the first
attempt, and be skipped in silence in the second. It is a temporary SQLite database, whose memory is bounded for any
number of steps: what exceeds its cache goes to a file without a name.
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
    """Safe in any thread. It costs nothing until the first duplicate."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._needs_copy = True

    def load(self, pages: Iterable[list[tuple[str, str]]]) -> None:
        """Copy these steps with their values. They are not even read if another call has done so, or is doing so."""
        with self._lock:
            database = self._open_database()
            if not self._needs_copy:
                return
            self._needs_copy = False
        try:
            for page in pages:  # without the lock, because other steps run in this thread while an async one reads
                with self._lock:
                    database.executemany("INSERT OR IGNORE INTO copied VALUES (?, ?)", page)
        except BaseException:
            self._needs_copy = True
            raise

    def value_of(self, step: str) -> str | None:
        """Return a step's stored value, or None if only MySQL can tell."""
        if self._database is None:
            return None
        with self._lock:
            row = self._database.execute("SELECT value FROM copied WHERE step = ?", (step,)).fetchone()
        return row[0] if row else None

    def mark_used(self, step: str) -> bool:
        """Note that the run skips a step, and return whether that is the first time."""
        with self._lock:
            return self._open_database().execute("INSERT OR IGNORE INTO used VALUES (?)", (step,)).rowcount == 1

    def _open_database(self) -> sqlite3.Connection:
        """Call this with the lock."""
        import sqlite3  # most workers never skip a step

        if self._database is None:
            database = sqlite3.connect("", check_same_thread=False)
            weakref.finalize(self, database.close)
            database.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
            database.execute("CREATE TABLE copied (step TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID")
            database.execute("CREATE TABLE used (step TEXT PRIMARY KEY) WITHOUT ROWID")
            self._database = database
        return self._database
