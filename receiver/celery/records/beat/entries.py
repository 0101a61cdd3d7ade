"""Read and write the table `receiver_beat`, which has one row for each entry of Celery's beat schedule.

No row has an entry's arguments, because they may be secrets.

The row of an entry that has left the schedule is first only marked as removed, and is deleted later. During a rolling
deploy, a worker that lacks the entry can run the scheduler for a while, and the entry must not lose its last run.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import hashlib
import re
from datetime import UTC, datetime
from itertools import starmap
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import pymysql

from orbit.error_numbers import TABLE_DENIED
from orbit.runtime.exceptions import class_name
from receiver.core.records.access import sql

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit.mysql.transaction import Transaction
    from receiver.outbox.records.inserts import CompanionWrite

MAX_ENTRIES: Final = 1000

_OBSTACLE_PREFIX: Final = "the entry "
"""The column `error` has two kinds of text. One with this prefix says why the entry cannot run, and is cleared once
it can. Any other is the class of the exception with which the due run could not be sent."""
LOCKED_ERROR: Final = f"{_OBSTACLE_PREFIX}is locked by another transaction"

_MAX_TEXT_LENGTH: Final = 255
_CALL_ARGUMENTS: Final = re.compile(r"(?<=\w)\(.*", re.DOTALL)

_SCOPE: Final = "consumer_name = %(consumer_name)s AND queue_id = %(queue_id)s"
_ENTRY: Final = f"{_SCOPE} AND entry_id = %(entry_id)s"
_IS_EXPIRED: Final = "removed_at <= UTC_TIMESTAMP(6) - INTERVAL %(remember_s)s SECOND"
_READ_ROWS: Final = (
    "SELECT entry_id, name, task, schedule, last_run_at, runs, error, removed_at IS NOT NULL FROM receiver_beat"
    f" WHERE {_SCOPE} AND ({_IS_EXPIRED}) IS NOT TRUE"
)
_READ_CURRENT_ENTRIES: Final = sql(
    "SELECT name, task, schedule, last_run_at, runs, error FROM receiver_beat WHERE $scope AND removed_at IS NULL"
    " ORDER BY name, entry_id LIMIT $most"
)
_LOCK_RUNS: Final = f"SELECT runs FROM receiver_beat WHERE {_ENTRY} FOR UPDATE"
_WRITE: Final = (
    "INSERT INTO receiver_beat (consumer_name, queue_id, entry_id, name, task, schedule, last_run_at, runs, error)"
    " VALUES (%(consumer_name)s, %(queue_id)s, %(entry_id)s, %(name)s, %(task)s, %(schedule)s, %(last_run_at)s,"
    " %(runs)s, %(error)s) AS new ON DUPLICATE KEY UPDATE name = new.name, task = new.task, schedule = new.schedule,"
    " last_run_at = new.last_run_at, runs = new.runs, error = new.error, removed_at = NULL"
)
_FIND_IN_ALL_QUEUES: Final = (
    "SELECT queue_id, last_run_at, runs, removed_at IS NOT NULL FROM receiver_beat"
    " WHERE consumer_name = %(consumer_name)s AND entry_id = %(entry_id)s AND task = %(task)s"
)
_IS_AS_SEEN: Final = "receiver_beat.runs = %(runs)s AND receiver_beat.task = new.task"
_COUNT_SEPARATE_RUN: Final = (
    "INSERT INTO receiver_beat (consumer_name, queue_id, entry_id, name, task, schedule, last_run_at, runs, removed_at)"
    " VALUES (%(consumer_name)s, %(queue_id)s, %(entry_id)s, %(name)s, %(task)s, %(schedule)s, %(last_run_at)s,"
    " %(runs)s + 1, UTC_TIMESTAMP(6)) AS new ON DUPLICATE KEY UPDATE"
    f" last_run_at = IF({_IS_AS_SEEN}, new.last_run_at, receiver_beat.last_run_at),"
    " removed_at = IF(receiver_beat.removed_at IS NULL, NULL, new.removed_at),"
    f" runs = IF({_IS_AS_SEEN}, new.runs, receiver_beat.runs)"
)
_SET_ERROR: Final = f"UPDATE receiver_beat SET error = %(error)s WHERE {_ENTRY}"
_MARK_REMOVED: Final = f"UPDATE receiver_beat SET removed_at = UTC_TIMESTAMP(6) WHERE {_ENTRY}"
_DELETE: Final = f"DELETE FROM receiver_beat WHERE {_SCOPE} AND {_IS_EXPIRED} LIMIT 1000"


class BeatWriter(Protocol):
    """An open, blocking transaction of the scheduler. Its methods raise the errors of its driver, or of Django."""

    def execute(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        """Execute a statement with parameters such as `%(name)s`, and return its rows."""

    def write_task(self, row: dict[str, Any] | None, companion_writes: Sequence[CompanionWrite]) -> None:
        """Send a task: execute `companion_writes`, and then insert its `row` into the outbox if there is one."""


class EntryRow(NamedTuple):
    """`last_run_at` is in UTC, without a time zone."""

    entry_id: str
    name: str
    task: str
    schedule: str
    last_run_at: datetime
    runs: int
    error: str | None = None
    is_removed: bool = False


class BeatEntry(NamedTuple):
    name: str
    task: str
    schedule: str
    last_run_at: datetime | None
    runs: int
    error: str | None
    """The class of the exception, if the due run could not be sent, or what keeps the entry from running."""


def entry_id_of(name: str) -> str:
    """The id is a digest, because a name can have any length."""
    return hashlib.sha256(str(name).encode(errors="backslashreplace")).hexdigest()


def display_name(name: str) -> str:
    """Return an entry's name without arguments. By default, `add_periodic_task` uses the text of the whole call."""
    return _fit_column(_CALL_ARGUMENTS.sub("(...)", str(name)))


def make_row(name: str, task: str, schedule: object, last_run_at: datetime, runs: int) -> EntryRow:
    """Like Celery, this takes a time without a zone for UTC."""
    schedule_text = " ".join(repr(schedule).split()).removeprefix("<").removesuffix(">")
    if last_run_at.tzinfo is not None:
        last_run_at = last_run_at.astimezone(UTC).replace(tzinfo=None)
    return EntryRow(
        entry_id_of(name), display_name(name), _fit_column(str(task)), _fit_column(schedule_text), last_run_at, runs
    )


def invalid_schedule_error(error: Exception) -> str:
    return _fit_column(f"{_OBSTACLE_PREFIX}has no next run ({class_name(error)})")


def _fit_column(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()[:_MAX_TEXT_LENGTH]


async def read_entries(transaction: Transaction, scope: Mapping[str, str], most: int = MAX_ENTRIES) -> list[BeatEntry]:
    """Return the first entries by name. One that has never run has no `last_run_at`, although its row has a time.

    Only call this if some worker has taken the lease for running the scheduler. Otherwise, the table may be missing.
    """
    rows = await transaction.fetch(_READ_CURRENT_ENTRIES, {**scope, "most": most})
    return [
        BeatEntry(name, task, schedule, last_run_at.replace(tzinfo=UTC) if runs else None, runs, error)
        for name, task, schedule, last_run_at, runs, error in rows
    ]


def read_rows(writer: BeatWriter, scope: Mapping[str, str], keep_removed_s: int) -> dict[str, EntryRow]:
    rows = writer.execute(_READ_ROWS, {**scope, "remember_s": keep_removed_s})
    return {row[0]: EntryRow(*row) for row in rows}


def lock_run_count(writer: BeatWriter, scope: Mapping[str, str], entry_id: str) -> int | None:
    """A count other than the scheduler's own shows that another scheduler has run the entry."""
    rows = writer.execute(_LOCK_RUNS, {**scope, "entry_id": entry_id})
    return int(rows[0][0]) if rows else None


def write_row(writer: BeatWriter, scope: Mapping[str, str], row: EntryRow) -> None:
    writer.execute(_WRITE, {**scope, **row._asdict()})


def find_in_all_queues(consumer_name: str, name: str, task: str) -> tuple[str, dict[str, Any]]:
    """Return the query for an entry's rows, each with its queue, last run, count of runs, and whether it is removed."""
    values = {"consumer_name": consumer_name, "entry_id": entry_id_of(name), "task": _fit_column(str(task))}
    return _FIND_IN_ALL_QUEUES, values


def count_separate_run(scope: Mapping[str, str], row: EntryRow, runs_before: int) -> CompanionWrite:
    """Return the statement that stores a run of a separate `celery beat`, unless the entry's count has changed.

    A new row is marked as removed, because no worker is known to have the entry.
    """
    return _COUNT_SEPARATE_RUN, {**scope, **row._asdict(), "runs": runs_before}


def set_error(writer: BeatWriter, scope: Mapping[str, str], name: str, error: str | None) -> None:
    writer.execute(_SET_ERROR, {**scope, "entry_id": entry_id_of(name), "error": error})


def has_run_since(
    writer: BeatWriter,
    scope: Mapping[str, str],
    stored: Mapping[str, EntryRow],
    current: Iterable[EntryRow],
    keep_removed_s: int,
) -> bool:
    """Lock the rows, and return whether a separate `celery beat` has run a `current` entry since `stored` was read."""
    rows = writer.execute(f"{_READ_ROWS} FOR UPDATE", {**scope, "remember_s": keep_removed_s})
    before = {entry_id: row.runs for entry_id, row in stored.items()}
    now = {row.entry_id: row.runs for row in starmap(EntryRow, rows)}
    return any(now.get(row.entry_id) != before.get(row.entry_id) for row in current)


def replace_all(
    writer: BeatWriter, scope: Mapping[str, str], stored: Mapping[str, EntryRow], current: Iterable[EntryRow]
) -> None:
    """Update the table from the `stored` rows to the `current` ones, and mark all others as removed.

    A stored reason why the entry cannot run is dropped, because the current row would have it if it were still true.
    """
    remaining = dict(stored)
    for row in current:
        old_row = remaining.pop(row.entry_id, None)
        last_run_error = (
            old_row.error if old_row and old_row.error and not old_row.error.startswith(_OBSTACLE_PREFIX) else None
        )
        new_row = row._replace(error=row.error or last_run_error)
        if new_row != old_row:
            write_row(writer, scope, new_row)
    for row in remaining.values():
        if not row.is_removed:
            writer.execute(_MARK_REMOVED, {**scope, "entry_id": row.entry_id})


def delete_expired_rows(writer: BeatWriter, scope: Mapping[str, str], keep_removed_s: int) -> None:
    """Without the DELETE privilege, expired rows stay, and are ignored."""
    try:
        writer.execute(_DELETE, {**scope, "remember_s": keep_removed_s})
    except pymysql.OperationalError as error:
        if error.args[0] != TABLE_DENIED:
            raise
