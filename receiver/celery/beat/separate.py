"""Make a separate `celery beat` process log an error if a worker with `--beat` sends one of its entries too.

Both would send each run, and neither can stop the other. A second scheduler with other entries, such as one for jobs in
a table of the application, is no mistake.
"""

from __future__ import annotations

import inspect
import os
import sys
import time
import traceback
from contextlib import suppress
from logging import getLogger
from types import SimpleNamespace
from typing import Any, Final

from celery.beat import Scheduler
from kombu.exceptions import OperationalError

from orbit.runtime.settings import unless_blank
from receiver.celery.records.beat import entries
from receiver.celery.records.beat.lease import LEASE_NAME, READ_LEASES_OF_ALL_QUEUES, parse_lease
from receiver.celery.sending import own_connection
from receiver.core.records.state import RECEIVED_QUEUES
from receiver.django.installed import receiver_name

CHECK_INTERVAL_S: Final = 60
"""The least time between two reads of the workers' entries, and so between two errors about one entry."""

_WORKER_BEAT_MODULE: Final = "receiver.celery.beat.process"
"""Only a worker with `--beat` imports this module, so a process that has it is no separate `celery beat`."""
_CLEANUP_TASK: Final = "celery.backend_cleanup"
"""Celery adds this entry to every scheduler, and a second run does no harm."""

_standard_log: Final = getLogger("receiver.celery")  # beat has the application's logging, not ours
_next_check_at = 0.0
_worker_by_entry: dict[tuple[str, str], str] = {}


def warn_about_duplicate_entry() -> None:
    """Log an error if a worker with --beat has an entry with the same name and task. Call this while beat sends one."""
    global _next_check_at, _worker_by_entry  # noqa: PLW0603 - a process has one beat
    if _WORKER_BEAT_MODULE in sys.modules or (entry := _entry_being_sent()) is None or entry.task == _CLEANUP_TASK:
        return
    if time.monotonic() >= _next_check_at:
        _next_check_at, _worker_by_entry = time.monotonic() + CHECK_INTERVAL_S, {}
        with suppress(OperationalError):  # a sender's account need not read these tables
            _worker_by_entry = _read_worker_by_entry()
    # The entry is removed, so that it is not reported again before the next read.
    if worker := _worker_by_entry.pop((entries.entry_id_of(entry.name), entry.task), None):
        _standard_log.error(
            "The worker %s runs a scheduler too, and both send the entry %s. Remove it from one of them, or stop celery"
            " beat if the worker has all of its entries.",
            worker,
            entries.display_name(entry.name),
        )


def _entry_being_sent() -> Any:
    """Return the schedule entry whose task is being published, or None if no scheduler is publishing it.

    A message does not name its entry, so this finds it in the frames of Celery's scheduler on the call stack.
    """
    sending_methods = (Scheduler.apply_async.__code__, Scheduler.apply_entry.__code__, Scheduler.tick.__code__)
    frames = (frame for frame, _ in traceback.walk_stack(inspect.currentframe()) if frame.f_code in sending_methods)
    return next((frame.f_locals.get("entry") for frame in frames), None)


def _read_worker_by_entry() -> dict[tuple[str, str], str]:
    """Each queue of Orbit has its own lease, so the worker's name can be a text such as "a or b"."""
    name = unless_blank(os.environ, "RECEIVER_NAME") or receiver_name()
    leases = (
        parse_lease(*row)
        for row in own_connection.fetch(READ_LEASES_OF_ALL_QUEUES, {"consumer_name": name, "name": LEASE_NAME})
    )
    leaders = " or ".join(lease.holder.worker for lease in leases if lease.is_held)
    if not leaders:
        return {}
    # `read_rows` expects a transaction of the scheduler, but only uses its method `execute`.
    reader: Any = SimpleNamespace(execute=own_connection.fetch)
    worker_by_entry = {}
    for (queue_id,) in own_connection.fetch(RECEIVED_QUEUES.sql().decode(), {}):
        scope = {"consumer_name": name, "queue_id": queue_id}
        for row in entries.read_rows(reader, scope, keep_removed_s=0).values():
            worker_by_entry[row.entry_id, row.task] = leaders
    return worker_by_entry
