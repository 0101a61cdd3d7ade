"""A temporary index of the inbox that tells `receiver reprocess` in which order to process the events.

All events about one *subject* are processed together. An event's subject is its task's idempotency key, which a task
shares with its manual retries. If the event has no key, its subject is the task itself. MySQL's table has no index for
this, so one is built in a temporary SQLite file, which needs little memory.

An event is *due* if it was stored before the run began, and the run's options choose it. Subjects are processed in the
order in which their last due events were stored. A subject's *turn* is the text by which it sorts in this order. The
other events, also those that a receiver stores during the run, are added so that a subject ends with its newest result.
"""

from __future__ import annotations

import sqlite3
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

    from orbit.protocol.events.event import Event


class SubjectIndex:
    """The ids and subjects of events, without results. The system removes the file however the process ends."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.executescript(
            """
            CREATE TABLE events (event_id PRIMARY KEY, subject, task_id, version, retry_of, size, due) WITHOUT ROWID;
            CREATE TABLE turns (turn PRIMARY KEY, subject) WITHOUT ROWID;
            CREATE INDEX by_subject ON events (subject);
            CREATE INDEX by_task ON events (task_id);
            CREATE INDEX by_original ON events (retry_of) WHERE retry_of IS NOT NULL;
            """
        )

    def close(self) -> None:
        self._db.close()

    def add(self, event: Event, *, due: datetime | None) -> None:
        """Add an event. `due` is the time at which a due event was stored, and None for an event that is not due."""
        # The task's id breaks ties, because that is the order in which a handler gets the events of one transaction.
        sort_key = None if due is None else f"{due.isoformat(timespec='microseconds')} {event.task_id}"
        self._db.execute(
            "INSERT OR IGNORE INTO events VALUES (?, ?, ?, ?, ?, ?, ?)",
            (
                event.event_id,
                _subject_of(event),
                event.task_id,
                _sortable_version(event),
                event.retry_of,
                len(event.text),
                sort_key,
            ),
        )

    def arrange(self, *, by_time: bool) -> None:
        """Give a turn to each subject with a due event. Call this once, after the inbox was added.

        Without `by_time`, the subjects are sorted by name instead. Release 0.2.0 did that, and a run that it has begun
        must keep its order.
        """
        self._db.execute(
            "INSERT INTO turns SELECT CASE WHEN ? THEN MAX(due) || ' ' ELSE '' END || subject, subject FROM events"
            " WHERE due IS NOT NULL GROUP BY subject",
            (by_time,),
        )

    def unknown(self, event_ids: Iterable[str]) -> list[str]:
        query = "SELECT 1 FROM events WHERE event_id = ?"
        return [event_id for event_id in event_ids if not self._db.execute(query, (event_id,)).fetchone()]

    def count(self, after: str) -> int:
        """Return the number of due events that are left. `after` is the last turn that is done."""
        query = "SELECT COUNT(due) FROM turns JOIN events USING (subject) WHERE turn > ?"
        return int(self._db.execute(query, (after,)).fetchone()[0])

    def batch(self, after: str, max_subjects: int, characters_left: int) -> dict[str, dict[str, bool]]:
        """Return the turns after `after`. Each has a dict that maps the ids of its events to whether they are due."""
        query = "SELECT turn, subject FROM turns WHERE turn > ? ORDER BY turn LIMIT ?"
        batch = {}
        for turn, subject in self._db.execute(query, (after, max_subjects)).fetchall():
            rows = self._db.execute("SELECT event_id, size, due FROM events WHERE subject = ?", (subject,)).fetchall()
            batch[turn] = {event_id: due is not None for event_id, _, due in rows}
            characters_left -= sum(length for _, length, _ in rows)
            if characters_left <= 0:
                break
        return batch

    def has_newer_result_elsewhere(self, event: Event) -> bool:
        """Whether a newer result of the event's task, or of a manual retry of it, is filed under another subject.

        This happens if only one of the two events has a key, because older versions of Orbit's server put none into
        their events.
        """
        cursor = self._db.execute(
            "SELECT 1 FROM events WHERE subject <> :subject"
            " AND (task_id = :task AND version > :version OR retry_of = :task)",
            {"subject": _subject_of(event), "task": event.task_id, "version": _sortable_version(event)},
        )
        return cursor.fetchone() is not None


def any_supersedes(new: Iterable[Event], called: Iterable[Event]) -> bool:
    """Whether a `new` event supersedes one of `called`, the events that the user's function has already got."""
    names = {name for event in called for name in (_subject_of(event), event.task_id)}
    return any(not names.isdisjoint((_subject_of(event), event.task_id, event.retry_of)) for event in new)


def _subject_of(event: Event) -> str:
    return f"key {event.key}" if event.key else f"task {event.task_id}"


def _sortable_version(event: Event) -> str:
    return f"{event.task_version:020}"  # SQLite has no unsigned 64-bit numbers
