"""Keep a separate `celery beat` from sending the runs that a worker with `--beat` sends.

- While a worker has the scheduler's lease, the separate beat leaves that worker's entries to it, and sends the others.
- Before it sends a run, it counts it in `receiver_beat`, unless a worker has done so meanwhile. A worker that takes
  over goes on from there.

An entry that is left to a worker is postponed before Celery advances it, because django-celery-beat would store that
as a run in the table that both schedulers share. A scheduler that does not ask `is_due` has its messages dropped.
"""

from __future__ import annotations

import heapq
import inspect
import os
import sys
import traceback
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from logging import getLogger
from typing import Any, Final, NamedTuple

from celery.beat import Scheduler
from celery.schedules import schedstate
from kombu.exceptions import OperationalError

from orbit.runtime.settings import unless_blank
from receiver.celery.beat.names import may_be_revealing
from receiver.celery.records.beat import entries
from receiver.celery.records.beat.lease import LEASE_NAME, LEASE_S, READ_LEASES_OF_ALL_QUEUES, Lease, parse_lease
from receiver.celery.sending import own_connection, writing
from receiver.core.records.state import RECEIVED_QUEUES
from receiver.django.installed import receiver_name

RECHECK_S: Final = 2.0

_WORKER_BEAT_MODULE: Final = "receiver.celery.beat.process"
"""Only a worker with `--beat` imports this module, so a process that has it is no separate `celery beat`."""
_MIN_PAUSE_S: Final = 0.05

_standard_log: Final = getLogger("receiver.celery")  # beat has the application's logging, not ours


class _StoredRun(NamedTuple):
    """An entry's row in `receiver_beat`."""

    queue_id: str
    last_run_at: datetime
    runs: int
    is_removed: bool


def attach(scheduler: Any) -> _Guard | None:
    """Let a scheduler give way to the workers from now on, unless it is a worker's own."""
    if _WORKER_BEAT_MODULE in sys.modules:
        return None
    if not isinstance(guard := getattr(scheduler.is_due, "__self__", None), _Guard):
        guard = _Guard(scheduler)
        scheduler.is_due = guard.is_due
        scheduler.sync_every_tasks = 1  # a worker that takes over reads the scheduler's own file or table
    return guard


def may_send() -> bool:
    """Whether to send the message that beat is publishing.

    A message does not name its entry, so this finds it in the frames of Celery's scheduler on the call stack.
    """
    sending_methods = (Scheduler.apply_async.__code__, Scheduler.apply_entry.__code__, Scheduler.tick.__code__)
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code in sending_methods and (entry := frame.f_locals.get("entry")) is not None:
            guard = attach(frame.f_locals["self"])
            return guard is None or guard.may_send(entry)
    return True


class _Guard:
    def __init__(self, scheduler: Any) -> None:
        self._scheduler, self._is_due = scheduler, scheduler.is_due
        self._name = unless_blank(os.environ, "RECEIVER_NAME") or receiver_name()
        self._decided: tuple[Any, object, bool] | None = None
        """The last run's entry and number, and whether it is sent. A run can have several messages, as a group has."""

    def is_due(self, entry: Any) -> Any:
        state = self._is_due(entry)
        try:
            pause_s = self._pause_before(entry, self._read_leases(), self._read_runs(entry)) if state[0] else None
        except OperationalError:
            return state  # `may_send` reports it
        return state if pause_s is None else schedstate(is_due=False, next=self._postpone(entry, pause_s))

    def may_send(self, entry: Any) -> bool:
        if self._decided is None or self._decided[0] is not entry or self._decided[1] != entry.total_run_count:
            try:
                is_ours = self._claim(entry)
            except OperationalError:  # no outage, which beat waits out, but such as an account that can only send
                _report_unseen_workers()
                is_ours = True
            if not is_ours and _is_from_django(entry):
                self._take_back(entry)
            self._decided = entry, entry.total_run_count, is_ours
        return self._decided[2]

    def _take_back(self, entry: Any) -> None:
        """Keep django-celery-beat from storing a run that is dropped, because the worker would then not send it."""
        entry.model.total_run_count = entry.total_run_count
        self._scheduler._dirty.discard(entry.name)  # noqa: SLF001

    def _pause_before(self, entry: Any, leases: dict[str, Lease], runs: list[_StoredRun]) -> float | None:
        """Return the seconds until an entry should be looked at again, or None if its run is ours to send."""
        for queue_id, lease in leases.items():
            run = next((run for run in runs if run.queue_id == queue_id), None)
            if lease.is_held and ((run is not None and not run.is_removed) or self._shares_table(entry, lease)):
                _report_left_entry(entries.display_name(entry.name))
                return RECHECK_S
            # A run that is later than the last turn is our own.
            if run is not None and run.runs and run.last_run_at < lease.renewed_at + timedelta(seconds=LEASE_S):
                is_due, pause_s = entry.schedule.is_due(run.last_run_at.astimezone(self._scheduler.app.timezone))
                if not is_due or _is_used_up(entry, run):
                    return float(min(pause_s or RECHECK_S, self._scheduler.max_interval))
        return None

    def _shares_table(self, entry: Any, lease: Lease) -> bool:
        """With django-celery-beat, the same scheduler has the same entries, even before it has listed them."""
        scheduler = type(self._scheduler)
        return _is_from_django(entry) and lease.holder.scheduler == f"{scheduler.__module__}:{scheduler.__qualname__}"

    def _postpone(self, entry: Any, pause_s: float) -> float:
        """Return how long the scheduler may sleep. Before Celery 5.7, the top of its heap would hide all others."""
        scheduler, heap = self._scheduler, self._scheduler._heap  # noqa: SLF001
        if not heap or heap[0].entry is not entry:
            return pause_s
        heapq.heapreplace(heap, heap[0]._replace(time=scheduler._when(entry, pause_s)))  # noqa: SLF001
        return float(max(heap[0].time - scheduler._when(entry, 0), _MIN_PAUSE_S))  # noqa: SLF001

    def _claim(self, entry: Any) -> bool:
        """Count a run in `receiver_beat`, and return whether it is ours. A worker checks that count before it sends."""
        # The runs are read first. Whatever a worker sends after that changes their count.
        runs, leases = self._read_runs(entry), self._read_leases()
        if self._pause_before(entry, leases, runs) is not None:
            return False
        seen = {run.queue_id: run.runs for run in runs}
        if not seen and self._may_add_row(entry.name):
            seen = dict.fromkeys(leases or self._own_queue(), 0)
        if not seen:
            return True
        row = entries.make_row(entry.name, entry.task, entry.schedule, datetime.now(UTC), 0)
        scopes = [({"consumer_name": self._name, "queue_id": queue}, count) for queue, count in seen.items()]
        own_connection.commit(None, [entries.count_separate_run(scope, row, count) for scope, count in scopes])
        return all(run.last_run_at.replace(tzinfo=None) == row.last_run_at for run in self._read_runs(entry))

    def _may_add_row(self, name: str) -> bool:
        """Names outside of the settings could be countless, and a name's digest would give away a secret in it."""
        celery = self._scheduler.app
        fields = (celery.conf.beat_schedule or {}).get(name)
        return fields is not None and not may_be_revealing(celery, str(name), fields)

    def _own_queue(self) -> list[str]:
        if queue_id := writing.configured_queue():
            return [queue_id]
        received = [queue_id for (queue_id,) in own_connection.fetch(RECEIVED_QUEUES.sql().decode(), {})]
        return received if len(received) == 1 else []

    def _read_leases(self) -> dict[str, Lease]:
        """Each queue of Orbit has its own lease."""
        rows = own_connection.fetch(READ_LEASES_OF_ALL_QUEUES, {"consumer_name": self._name, "name": LEASE_NAME})
        return {queue_id: parse_lease(*row) for queue_id, *row in rows}

    def _read_runs(self, entry: Any) -> list[_StoredRun]:
        rows = own_connection.fetch(*entries.find_in_all_queues(self._name, entry.name, entry.task))
        return [_StoredRun(queue_id, at.replace(tzinfo=UTC), runs, removed) for queue_id, at, runs, removed in rows]


def _is_from_django(entry: Any) -> bool:
    module = sys.modules.get("django_celery_beat.schedulers")
    return module is not None and isinstance(entry, module.ModelEntry)


def _is_used_up(entry: Any, run: _StoredRun) -> bool:
    """Whether a worker has run a one-off entry of django-celery-beat since we loaded it. No signal says so."""
    return _is_from_django(entry) and entry.model.one_off and run.last_run_at > entry.model.date_changed.astimezone(UTC)


@lru_cache(maxsize=entries.MAX_ENTRIES)
def _report_left_entry(name: str) -> None:
    _standard_log.info("A worker with -B has the entry %s too, so it is left to that worker.", name)


@cache
def _report_unseen_workers() -> None:
    _standard_log.warning(
        "celery beat cannot use the tables receiver_state and receiver_beat. If a worker with -B has the same entries,"
        " both send them. Give beat's account SELECT on both tables, and INSERT and UPDATE on receiver_beat."
    )
