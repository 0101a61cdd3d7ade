"""Make django-celery-beat's `DatabaseScheduler` send each due run exactly once under `receiver work --beat`.

A run's transaction is on Django's connection, and also updates the entry's row in django-celery-beat's own table
(`PeriodicTask`). Our table `receiver_beat` only has a copy of the entries, for `receiver status` and the dashboard.

The application can edit those rows at any time. Waiting for one of its locks would stop every entry, so the scheduler
checks for a lock before it writes a row, and postpones only that entry.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from celery.schedules import schedstate
from celery.utils.time import maybe_make_aware
from django.db import connections, router, transaction
from django.db.backends.signals import connection_created
from django.db.models.signals import post_save
from kombu.utils import json

from receiver.celery.beat.committing import RECHECK_S, CommittingScheduler
from receiver.celery.beat.connections import SET_IDLE_TIMEOUTS
from receiver.celery.records.beat import entries
from receiver.celery.records.beat.entries import MAX_ENTRIES
from receiver.django import outbox
from receiver.django.installed import database_alias

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from receiver.celery.beat.committing import DueRun
    from receiver.celery.records.beat.entries import BeatWriter, EntryRow
    from receiver.outbox.records.inserts import CompanionWrite

_SCHEDULE_FOREIGN_KEYS: Final = ("interval_id", "crontab_id", "solar_id", "clocked_id")


def find_database_problem(model: Any) -> str | None:
    """Return why the rows of a scheduler's model cannot commit with the outbox, or None."""
    using = router.db_for_write(model)
    entries_database, outbox_database = connections.settings[using], connections.settings[database_alias()]
    if any(entries_database[name] != outbox_database[name] for name in ("ENGINE", "HOST", "PORT", "NAME")):
        return f"its entries are in DATABASES[{using!r}], but the outbox is in DATABASES[{database_alias()!r}]"
    return None if entries_database["AUTOCOMMIT"] else f"DATABASES[{using!r}] has no AUTOCOMMIT"


class _DjangoWriter:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def execute(self, sql: str, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        with self._connection.cursor() as cursor:
            cursor.execute(sql, values)
            return list(cursor.fetchall())

    def write_task(self, row: dict[str, Any] | None, companion_writes: Sequence[CompanionWrite]) -> None:
        outbox.insert(row, self._connection, companion_writes)


def is_locked(queryset: Any) -> bool:
    """Whether another transaction has locked the single row of a QuerySet. This does not wait.

    A lock that is taken just after this check still blocks the scheduler. A watchdog then kills the scheduler's process
    because its tick takes too long, and the next process sees that lock.
    """
    with transaction.atomic(queryset.db):
        return not queryset.select_for_update(skip_locked=True).exists() and bool(queryset.exists())


class NonBlockingEntry:
    """A mixin for django-celery-beat's `ModelEntry`, which keeps `is_due` from waiting for a lock.

    `ModelEntry.is_due` disables and saves an entry that has expired, or that is a one-off and has run.
    """

    can_save: ClassVar[Any]
    model: Any
    _default_now: Any

    def is_due(self) -> Any:
        model = self.model
        has_expired = model.expires is not None and self._default_now() >= model.expires
        is_finished = has_expired or (model.one_off and model.total_run_count > 0)
        if model.enabled and is_finished and not self.can_save(model.name):
            return schedstate(is_due=False, next=RECHECK_S)
        return super().is_due()  # type: ignore[misc]  # - the other base has it


class DjangoTableScheduler(CommittingScheduler):
    """The mixin for `django_celery_beat.schedulers.DatabaseScheduler` and its subclasses."""

    keep_removed_s = 0
    """The row of a removed entry in `receiver_beat` can go at once, because here it is only a copy."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._entries_alias = router.db_for_write(self.Model)
        self._postponed_entries: dict[str, Any] = {}
        """The entries of `beat_schedule` that could not be written into the table yet."""
        self.Entry: Any = type(self.Entry.__name__, (NonBlockingEntry, self.Entry), {"can_save": self._can_save})
        connection_created.connect(self._set_idle_timeouts)
        super().__init__(*arguments, **options)

    def _set_idle_timeouts(self, connection: Any, **_: object) -> None:
        """Let MySQL release the locks of a frozen scheduler.

        The scheduler also locks entries outside of a run, so the timeouts are set for the whole connection.
        """
        if connection.alias == self._entries_alias:
            with connection.cursor() as cursor:
                cursor.execute(SET_IDLE_TIMEOUTS)

    def tick(self, *arguments: Any, **options: Any) -> Any:
        """Write the postponed entries, send at most one due run, and return the seconds until the next call.

        The connection is closed before a pause, because MySQL may end it meanwhile, or another server may become the
        primary.
        """
        if self._postponed_entries:
            with self._preserving_date_changed():
                self.update_from_dict(self._postponed_entries)
        pause_s = super().tick(*arguments, **options)
        if (pause_s or 0) > 0:
            connections[self._entries_alias].close()
        return pause_s

    def _is_entry_row_locked(self, entry: Any) -> bool:
        return is_locked(self._periodic_tasks().filter(pk=entry.model.pk))

    def _can_save(self, name: str) -> bool:
        """Whether the entry with this name can be saved without waiting for a lock.

        Unlike a run, a change of an entry also writes the single row of `Changes`, which has the time of the last
        change.
        """
        changes = self.Changes.objects.using(self._entries_alias)
        return not (is_locked(changes) or is_locked(self._periodic_tasks().filter(name=name)))

    def setup_schedule(self) -> None:
        with self._preserving_date_changed():
            super().setup_schedule()

    def update_from_dict(self, mapping: Mapping[str, Any]) -> None:
        writable = {name: fields for name, fields in mapping.items() if self._can_save(name)}
        self._postponed_entries = {
            name: fields for name, fields in {**self._postponed_entries, **mapping}.items() if name not in writable
        }
        super().update_from_dict(writable)

    @contextmanager
    def _preserving_date_changed(self) -> Iterator[None]:
        """Keep `date_changed` of the entries of `beat_schedule` that have never run, while a block saves them.

        Such an entry's first run is calculated from that time, and each new leader saves the entries again. That would
        postpone the first run, or skip one that has just become due.
        """
        never_run = self._periodic_tasks().filter(name__in=list(self.app.conf.beat_schedule), last_run_at=None)
        restore = partial(self._restore_date_changed, {model.pk: model for model in never_run})
        post_save.connect(restore, sender=self.Model)
        try:
            yield
        finally:
            post_save.disconnect(restore, sender=self.Model)

    def _restore_date_changed(self, never_run: Mapping[object, Any], instance: Any, **_: object) -> None:
        original = never_run.get(instance.pk)
        if original and all(
            getattr(original, key, None) == getattr(instance, key, None) for key in _SCHEDULE_FOREIGN_KEYS
        ):
            instance.date_changed = original.date_changed
            self._periodic_tasks().filter(pk=instance.pk).update(date_changed=original.date_changed)

    def populate_heap(self, *arguments: Any, **options: Any) -> None:
        """Bring the loaded entries up to date with their models, and then build the heap of upcoming runs.

        A run updates the entry's model and the heap, but not the entry object in `_schedule`. If the table changes in
        the tick that sends a run, the base class builds its heap again from those outdated objects.
        """
        for entry in (self._schedule or {}).values():
            entry.last_run_at = entry.model.last_run_at or entry.last_run_at
            entry.total_run_count = entry.model.total_run_count
        super().populate_heap(*arguments, **options)

    def sync(self) -> None:
        """Write the latest runs again, as django-celery-beat does, but with a check of the lease.

        They are committed already. But if the application calls `save()` on an object that it loaded before a run, that
        undoes the run, and this corrects it before the entries are reloaded. While a run is being sent, this does
        nothing, because the base class would close the connection with the run's transaction.
        """
        if self._is_sending:
            return
        loaded = self._schedule or {}
        # `_dirty` is emptied first, so that the base class does not save these entries itself.
        models = [loaded[name].model for name in sorted(self._dirty) if name in loaded]
        self._dirty.clear()
        super().sync()
        if models:
            with self._checking_lease(self._atomic()):
                for model in models:
                    if is_locked(self._periodic_tasks().filter(pk=model.pk)):
                        self._dirty.add(model.name)
                        continue
                    outdated = self._periodic_tasks().filter(pk=model.pk, total_run_count__lt=model.total_run_count)
                    outdated.update(last_run_at=model.last_run_at, total_run_count=model.total_run_count)

    def schedule_changed(self) -> bool:
        """Return False while a run is being sent, because the base class could close the connection of that run."""
        return not self._is_sending and bool(super().schedule_changed())

    @contextmanager
    def _transaction_of(self, run: DueRun) -> Iterator[BeatWriter]:
        """Open the transaction of a run, and lock the entry's row.

        It begins before the task is sent, so that the rows which a subclass writes for the run commit with it.
        """
        with self._atomic() as writer:
            locked = self._periodic_tasks().select_for_update().filter(pk=run.entry_after.model.pk)
            self._require_run_count(run, locked.values_list("total_run_count", flat=True).first())
            yield writer

    @contextmanager
    def _atomic(self) -> Iterator[BeatWriter]:
        with transaction.atomic(self._entries_alias, durable=True):
            yield _DjangoWriter(connections[self._entries_alias])

    def _save_run(self, _writer: BeatWriter, run: DueRun) -> EntryRow:
        run.entry_after.save()
        return _make_row(run.entry_after.model)

    def _undo_reservation(self, run: DueRun) -> None:
        super()._undo_reservation(run)
        model = run.entry_after.model
        model.last_run_at, model.total_run_count = run.last_run_before, run.runs_before

    def _load_rows(self, _stored: Mapping[str, EntryRow]) -> Iterator[EntryRow]:
        """Yield a row of `receiver_beat` for each enabled `PeriodicTask`.

        This queries the table, because the scheduler itself only loads the entries that can be due within hours.
        """
        related = [field.name for field in self.Model._meta.fields if field.many_to_one]  # noqa: SLF001 - it is public
        for model in (
            self._periodic_tasks().filter(enabled=True).select_related(*related).order_by("name")[:MAX_ENTRIES]
        ):
            yield _make_row(model)._replace(error=self._find_schedule_error(model))

    def _find_schedule_error(self, model: Any) -> str | None:
        """Return an error text if an entry's crontab or headers are invalid. The scheduler silently skips it then."""
        try:
            json.loads(model.headers or "{}")
            model.schedule.is_due(
                maybe_make_aware(model.last_run_at or model.date_changed).astimezone(self.app.timezone)
            )
        except Exception as error:  # noqa: BLE001 - a row can have any text
            return entries.invalid_schedule_error(error)
        return None

    def _periodic_tasks(self) -> Any:
        """Return a QuerySet of all entries on the primary database. A replica could lack the last run."""
        return self.Model._default_manager.using(self._entries_alias)  # noqa: SLF001 - it is public


def _make_row(model: Any) -> EntryRow:
    try:
        schedule = model.schedule
    except Exception:  # noqa: BLE001 - the scheduler itself deals with an entry that has no valid schedule
        schedule = None
    counts_from = model.last_run_at or model.date_changed
    return entries.make_row(model.name, model.task, schedule, counts_from, model.total_run_count)
