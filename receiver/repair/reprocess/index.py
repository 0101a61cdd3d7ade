"""The inbox by subject, which its own key cannot give. It is in a temporary SQLite file, so memory stays flat.

The subject of an event is its key, which a task shares with its manual retries. Without a key, it is the task.
"""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.protocol.events.event import Event


class Index:
    """Has ids and keys, but no results. The system removes its file however the process ends."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.executescript(
            """
            CREATE TABLE events (event_id PRIMARY KEY, subject, task_id, version, retry_of, size, due) WITHOUT ROWID;
            CREATE INDEX by_subject ON events (subject);
            CREATE INDEX by_task ON events (task_id);
            CREATE INDEX by_original ON events (retry_of) WHERE retry_of IS NOT NULL;
            """
        )

    def close(self) -> None:
        """Remove the file."""
        self._db.close()

    def add(self, event: Event, *, due: bool) -> None:
        """Note an event. It is `due` if it was stored before the run began."""
        self._db.execute(
            "INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?, ?, ?, ?)",
            (event.event_id, _subject(event), event.task_id, _version(event), event.retry_of, len(event.text), due),
        )

    def unknown(self, event_ids: Iterable[str]) -> list[str]:
        """Return those that were not added."""
        known = "SELECT 1 FROM events WHERE event_id = ?"
        return [one for one in event_ids if not self._db.execute(known, (one,)).fetchone()]

    def count(self, after: str) -> int:
        """Return how many due events the later subjects have."""
        return int(self._db.execute("SELECT COUNT(*) FROM events WHERE subject > ? AND due", (after,)).fetchone()[0])

    def batch(self, after: str, subjects: int, size: int) -> dict[str, list[str]]:
        """Return the next subjects that have a due event, with all their event ids, until a limit is reached."""
        following = "SELECT DISTINCT subject FROM events WHERE subject > ? AND due ORDER BY subject LIMIT ?"
        batch = {}
        for (subject,) in self._db.execute(following, (after, subjects)).fetchall():
            rows = self._db.execute("SELECT event_id, size FROM events WHERE subject = ?", (subject,)).fetchall()
            batch[subject] = [event_id for event_id, _ in rows]
            size -= sum(length for _, length in rows)
            if size <= 0:
                break
        return batch

    def continued_elsewhere(self, event: Event) -> bool:
        """Whether a newer result has another subject, because only one of the two comes from a node that sends keys."""
        found = self._db.execute(
            "SELECT 1 FROM events WHERE subject <> :subject"
            " AND (task_id = :task AND version > :version OR retry_of = :task)",
            {"subject": _subject(event), "task": event.task_id, "version": _version(event)},
        )
        return found.fetchone() is not None


def _subject(event: Event) -> str:
    return f"key {event.key}" if event.key else f"task {event.task_id}"


def _version(event: Event) -> str:
    return f"{event.task_version:020}"  # SQLite has no unsigned 64-bit numbers
