"""Make Celery's default beat scheduler keep its state in the table `receiver_beat` instead of a file.

An entry's time of last run can then commit together with its task, and any worker can take over as the leader.
"""

from __future__ import annotations

import dbm
import shelve
from datetime import UTC
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from receiver.celery.beat.committing import CommittingScheduler
from receiver.celery.beat.connections import standalone_transaction
from receiver.celery.records.beat import entries

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from contextlib import AbstractContextManager

    from receiver.celery.beat.committing import DueRun
    from receiver.celery.records.beat.entries import BeatWriter, EntryRow

_FILE_SUFFIXES: Final = ("", ".db", ".dat", ".pag")
"""Each kind of `dbm` has its own name for the file with the data."""

_log: Final = get_logger(__name__)


class _InMemoryShelf(dict[str, Any]):
    """Replaces both the module `shelve` and the shelf that it opens, so that Celery writes no file."""

    @classmethod
    def open(cls, *_: object, **__: object) -> _InMemoryShelf:
        return cls()

    def sync(self) -> None:
        pass

    def close(self) -> None:
        pass


class BeatTableScheduler(CommittingScheduler):
    """The mixin for `celery.beat.PersistentScheduler` and its subclasses."""

    persistence = _InMemoryShelf
    # During a rolling deploy or after a rollback, a worker that lacks an entry can be the leader between two that have
    # it. So the entry's row is kept for a day. An entry that comes back after that starts anew, as in Celery.
    keep_removed_s = 24 * 3600

    def _transaction_of(self, _run: DueRun) -> AbstractContextManager[BeatWriter]:
        return standalone_transaction()

    def _save_run(self, writer: BeatWriter, run: DueRun) -> EntryRow:
        row = _make_row(run.entry_after)
        self._require_run_count(run, entries.lock_run_count(writer, self.turn.scope, row.entry_id))
        return row

    def _load_rows(self, stored: Mapping[str, EntryRow]) -> Iterator[EntryRow]:
        known_rows = dict(stored)
        if all(row.is_removed for row in stored.values()):  # at most a separate `celery beat` has written some
            known_rows = self._read_schedule_file() | known_rows
        for entry in self.schedule.values():
            if (row := known_rows.get(entries.entry_id_of(entry.name))) is not None:
                zone = entry.default_now().tzinfo
                entry.last_run_at = row.last_run_at.replace(tzinfo=UTC).astimezone(zone) if zone else row.last_run_at
                entry.total_run_count = row.runs
            yield _make_row(entry)._replace(error=_find_schedule_error(entry))

    def _read_schedule_file(self) -> dict[str, EntryRow]:
        """Return the entries in the file of `celery beat`, so that the very first leader resumes where that stopped.

        If the file cannot be read, this ends the turn, because starting afresh would lose the runs that are due.
        """
        filename = str(getattr(self, "schedule_filename", None) or "")
        if not filename or not any(_has_content(Path(filename + suffix)) for suffix in _FILE_SUFFIXES):
            return {}
        try:
            # A `celery beat` that still runs has locked a file of gdbm, and "u" ignores that lock.
            flags: Any = "ru" if dbm.whichdb(filename) == "dbm.gnu" else "r"
            with shelve.open(filename, flags) as shelf:  # noqa: S301 - the application's own file, as Celery reads it
                rows = [_make_row(entry) for entry in shelf.get("entries", {}).values()]
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            self.turn.end(
                f"the file {filename} of celery beat cannot be read ({class_name(error)}); make it readable, or delete"
                " it to start all schedules afresh"
            )
        _log.info("file of celery beat read", file=filename, entries=len(rows))
        return {row.entry_id: row for row in rows}


def _find_schedule_error(entry: Any) -> str | None:
    try:
        entry.is_due()
    except Exception as error:  # noqa: BLE001 - the application's schedule can do anything
        return entries.invalid_schedule_error(error)
    return None


def _make_row(entry: Any) -> EntryRow:
    return entries.make_row(entry.name, entry.task, entry.schedule, entry.last_run_at, entry.total_run_count)


def _has_content(path: Path) -> bool:
    try:
        return path.is_file() and path.stat().st_size > 0
    except PermissionError:  # its folder is closed to this user, so nothing says that there is such a file
        return False
