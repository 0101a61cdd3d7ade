"""A mixin that makes a Celery beat scheduler send each due run exactly once.

Celery's `tick` decides what is due. It calls `reserve`, which advances the entry in memory, and then `apply_entry`,
which sends the task and only logs an exception. So the transaction surrounds `apply_entry`.

Whenever the entries in memory may differ from the database, `turn.end` exits the child process, and MySQL rolls back an
open transaction. The next turn has a new child, which reads what has committed. So no run is sent twice.

An *obstacle* is a text that says why an entry cannot run: its schedule is invalid, or another transaction has locked
its row. It is stored in the entry's row in `receiver_beat`, where `receiver status` and the dashboard find it.
"""

from __future__ import annotations

import heapq
import time
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, NoReturn, Protocol

import pymysql
from celery.beat import Scheduler, SchedulingError, event_t
from celery.schedules import schedstate

from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.logs import get_logger
from receiver.celery.beat.connections import is_transient, standalone_transaction
from receiver.celery.records.beat import entries, lease
from receiver.celery.sending import writing

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from contextlib import AbstractContextManager
    from datetime import datetime

    from receiver.celery.records.beat.entries import BeatWriter, EntryRow

RECHECK_S: Final = 1.0

_MAX_RESEND_PAUSE_S: Final = 60.0
_HEAP_PRIORITY: Final = 5
"""The priority that Celery gives to every entry in its heap of upcoming runs."""

_log: Final = get_logger(__name__)


class Turn(Protocol):
    """The current term as the leader, as the scheduler sees it."""

    scope: Mapping[str, str]
    token: str

    def on_tick(self, pause_s: float) -> None:
        """Note that the scheduler has finished a tick, and begins the next one in `pause_s` seconds."""

    def end(self, failure: str | None = None) -> NoReturn:
        """Exit the process at once. An exception would not do, because the application's scheduler could catch it."""


class DueRun(NamedTuple):
    runs_before: int
    last_run_before: datetime
    entry_after: Any


class _Resend(NamedTuple):
    """The pause after a run that could not be sent. `until` is a time of the monotonic clock."""

    pause_s: float
    until: float


class CommittingScheduler(Scheduler):  # type: ignore[misc]  # - Celery ships no types
    """A mixin that comes before the application's scheduler among the bases of a class."""

    turn: ClassVar[Turn]
    keep_removed_s: ClassVar[int]
    """How long the row of an entry is kept after the entry was removed from the schedule."""

    _heap: list[Any] | None
    _reserved_run: DueRun | None = None
    """The run that `reserve` has advanced in memory, and that is not committed yet."""
    _postponed_event: Any = None
    """The top of Celery's heap, if `is_due` has postponed it in this tick."""
    _unsent_entry: Any = None
    """The entry whose run could not be sent in this tick."""
    _is_sending = False
    _send_error: BaseException | None = None
    """Why the run's task was not sent. `apply_async` keeps this, because Celery's `apply_entry` swallows the error."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._obstacles: dict[str, str | None] = {}
        self._resends: dict[str, _Resend] = {}
        super().__init__(*arguments, **options)

    def _is_entry_row_locked(self, _entry: Any) -> bool:
        """Whether a run of an entry would have to wait for a transaction of the application."""
        return False

    def _transaction_of(self, run: DueRun) -> AbstractContextManager[BeatWriter]:
        raise NotImplementedError

    def _save_run(self, writer: BeatWriter, run: DueRun) -> EntryRow:
        """Store the scheduler's own state for a run, and return the entry's new row for `receiver_beat`."""
        raise NotImplementedError

    def _undo_reservation(self, run: DueRun) -> None:
        """Make a run due again in memory. This changes the entry in place, because `tick` goes on with that object."""
        run.entry_after.last_run_at, run.entry_after.total_run_count = run.last_run_before, run.runs_before

    def _load_rows(self, stored: Mapping[str, EntryRow]) -> Iterable[EntryRow]:
        """Restore the scheduler's state from the stored rows, and return a row for each of its current entries."""
        raise NotImplementedError

    def tick(self, *arguments: Any, **options: Any) -> Any:
        pause_s = super().tick(*arguments, **options)
        postponed, self._postponed_event = self._postponed_event, None
        if postponed is not None and self._heap and self._heap[0] is postponed:
            # Before 5.7, Celery leaves an entry that is not due at the top of its heap, where it hides all others.
            heapq.heapreplace(self._heap, postponed._replace(time=self._when(postponed.entry, RECHECK_S)))
            pause_s = min(pause_s, RECHECK_S) if self._heap[0].entry is postponed.entry else 0
        unsent, self._unsent_entry = self._unsent_entry, None
        if unsent is not None and self._heap:  # Celery has put it back with the time of the run after this one
            now = self._when(unsent, 0)
            self._heap = sorted(event._replace(time=now) if event.entry is unsent else event for event in self._heap)
        self.turn.on_tick(max(pause_s or 0, 0))
        return pause_s

    def is_due(self, entry: Any) -> Any:
        """Like Celery's, but postpone an entry that cannot run, and store why. Celery would only log an exception."""
        obstacle = None
        is_pausing = entry.name in self._resends and time.monotonic() < self._resends[entry.name].until
        try:
            state = schedstate(is_due=False, next=RECHECK_S) if is_pausing else super().is_due(entry)
            if state[0] and self._is_entry_row_locked(entry):
                obstacle, state = entries.LOCKED_ERROR, schedstate(is_due=False, next=RECHECK_S)
        except Exception as error:  # noqa: BLE001 - the application's schedule can do anything
            if is_transient(error):
                self.turn.end(f"the database has not said whether an entry is due: {class_name(error)}")
            obstacle, state = entries.invalid_schedule_error(error), schedstate(is_due=False, next=self.max_interval)
        if (is_pausing or obstacle is not None) and self._heap:
            self._postponed_event = self._heap[0]
        self._store_obstacle(entry.name, obstacle)
        return state

    def _store_obstacle(self, name: str, obstacle: str | None) -> None:
        if obstacle == self._obstacles.get(entries.entry_id_of(name)):
            return
        try:
            with self._checking_lease(standalone_transaction()) as writer:
                entries.set_error(writer, self.turn.scope, name, obstacle)
        except pymysql.MySQLError as error:
            self.turn.end(f"the database has not stored the state of an entry: {class_name(error)}")
        self._obstacles[entries.entry_id_of(name)] = obstacle
        if obstacle is not None:
            _log.warning("scheduled task cannot run", entry=entries.display_name(name), reason=obstacle)

    def populate_heap(self, *arguments: Any, **options: Any) -> None:
        """Synchronise `receiver_beat` with the schedule, and build Celery's heap of upcoming runs.

        Celery calls this before its first decision, and whenever the entries have changed, as in `beat_init`.
        """
        while (current_rows := self._synchronise_rows()) is None:
            pass
        for row in current_rows:
            if row.error and row.error != self._obstacles.get(row.entry_id):
                _log.warning("scheduled task cannot run", entry=row.name, reason=row.error)
        self._obstacles = {row.entry_id: row.error for row in current_rows}
        try:
            super().populate_heap(*arguments, **options)
        except Exception:  # before 5.7, Celery gives up at the first entry that has no next run
            if not any(self._obstacles.values()):
                raise
            self._heap = sorted(map(self._make_heap_event, self.schedule.values()))

    def _synchronise_rows(self) -> list[EntryRow] | None:
        """Load and store the entries' rows. Return None if a separate `celery beat` has sent a run meanwhile."""
        scope = self.turn.scope
        with standalone_transaction() as writer:
            stored_rows = entries.read_rows(writer, scope, self.keep_removed_s)
        current_rows = list(self._load_rows(stored_rows))
        with self._checking_lease(standalone_transaction()) as writer:
            if entries.has_run_since(writer, scope, stored_rows, current_rows, self.keep_removed_s):
                return None
            entries.replace_all(writer, scope, stored_rows, current_rows)
            entries.delete_expired_rows(writer, scope, self.keep_removed_s)
        return current_rows

    def _make_heap_event(self, entry: Any) -> Any:
        is_due, pause_s = self.is_due(entry)
        return event_t(self._when(entry, 0 if is_due else pause_s), _HEAP_PRIORITY, entry)

    def reserve(self, entry: Any) -> Any:
        runs_before, last_run_before = entry.total_run_count, entry.last_run_at
        entry_after = super().reserve(entry)
        self._reserved_run = DueRun(runs_before, last_run_before, entry_after)
        return entry_after

    def apply_entry(self, entry: Any, *arguments: Any, **options: Any) -> None:
        """Send and commit a run. A subclass can send several tasks for it, such as one for each tenant."""
        self._commit_reserved(partial(super().apply_entry, entry, *arguments, **options))

    def apply_async(self, entry: Any, producer: Any = None, advance: bool = True, **options: Any) -> Any:
        """Send an entry's task. A scheduler with its own `tick` may call this instead of `apply_entry`."""
        if not self._is_sending:
            entry = self.reserve(entry) if advance else entry
            return self._commit_reserved(partial(self.apply_async, entry, producer, advance=False, **options))
        try:
            return super().apply_async(entry, producer=producer, advance=advance, **options)
        except Exception as error:
            self._send_error = (error.__context__ or error) if isinstance(error, SchedulingError) else error
            raise

    def _commit_reserved(self, send: Callable[[], Any]) -> Any:
        """Call `send`, and commit the tasks that it sends together with the reserved run.

        If any of them cannot be sent, nothing commits, and the run stays due. A transient database error ends the turn,
        and the next turn reads what has committed.
        """
        run, self._reserved_run = self._reserved_run, None
        if run is None:
            self.turn.end("the scheduler has sent an entry without reserving it")
        try:
            with self._checking_lease(self._transaction_of(run)) as writer:
                with self._sending(), writing.capture_writes() as task_writes:
                    result = send()
                for row, companion_writes in task_writes:
                    writer.write_task(row, companion_writes)
                entries.write_row(writer, self.turn.scope, self._save_run(writer, run))
        except Exception as error:  # noqa: BLE001 - the application's scheduler can do anything
            if is_transient(error) or is_transient(self._send_error):
                self.turn.end(f"the database has not confirmed a run: {class_name(error)}")
            failure, self._send_error = self._send_error or error, None
            self._keep_due(run, failure)
            return None
        self._resends.pop(run.entry_after.name, None)
        return result

    def _keep_due(self, run: DueRun, error: BaseException) -> None:
        """Store why a run was not sent, and try it again after a pause, so that it blocks no other entry.

        If its transaction has committed after all, `_require_run_count` ends the turn before the run is repeated.
        """
        name = run.entry_after.name
        self._undo_reservation(run)
        with self._checking_lease(self._transaction_of(run)) as writer:
            entries.set_error(writer, self.turn.scope, name, class_name(error))
        pause_s = min(2 * self._resends[name].pause_s, _MAX_RESEND_PAUSE_S) if name in self._resends else RECHECK_S
        self._resends[name] = _Resend(pause_s, time.monotonic() + pause_s)
        self._unsent_entry = run.entry_after
        reason = f"{class_name(error)} at {line_of(error)}"
        _log.error("scheduled task not sent", entry=entries.display_name(name), reason=reason, delay_s=pause_s)

    @contextmanager
    def _sending(self) -> Iterator[None]:
        """Surround the code that sends a run, and raise the error in sending that it has swallowed."""
        self._is_sending = True
        try:
            yield
        finally:
            self._is_sending = False
        if self._send_error is not None:
            raise self._send_error

    @contextmanager
    def _checking_lease(self, transaction: AbstractContextManager[BeatWriter]) -> Iterator[BeatWriter]:
        """Run a block in a transaction that only commits if this turn still has the lease. Otherwise, end the turn.

        The lease is locked last, so that the application's code never holds up its renewal.
        """
        with transaction as writer:
            yield writer
            if not lease.lock_and_check(writer, self.turn.scope, self.turn.token):
                self.turn.end()

    def _require_run_count(self, run: DueRun, stored_count: int | None) -> None:
        """End the turn if the entry in memory is out of date: after a restore, or if another scheduler has run it."""
        if stored_count != run.runs_before:
            self.turn.end()
