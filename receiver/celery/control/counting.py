"""Count the due tasks in one of Celery's queues that no worker has begun, for kombu's `queue_declare`.

The count has two parts: the outbox rows that are not relayed yet, and the tasks that wait in Orbit.

A process that only sends tasks has no credentials for Orbit, so it asks a worker by remote control. If none answers, it
counts the outbox rows whose tasks have no result yet. Without a worker, none of those is running.

Orbit does not know Celery's queues. It counts due tasks by their *kind*, or capability: a handler, a handler version
and a payload version.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kombu.exceptions import OperationalError

from orbit.protocol.celery_names import LARGE_HANDLER, OTHER_QUEUE_HANDLER
from orbit.runtime.settings import SettingsError
from receiver.app.queues import version_for_queue
from receiver.celery.apps import celery_apps
from receiver.celery.messages.conversion import PAYLOAD_VERSION
from receiver.celery.sending.own_connection import get_pool
from receiver.celery.sending.refused import NotOffered
from receiver.celery.sending.writing import configured_queue
from receiver.core.records.outbox.states import NO_QUEUE
from receiver.core.records.state import RECEIVED_QUEUES
from receiver.core.records.view_sql import SCOPES
from receiver.outbox.records.counts import NOT_RELAYED, WITHOUT_RESULT
from receiver.outbox.request import QUEUE_VARIABLE

if TYPE_CHECKING:
    from orbit.protocol.http.due import DueTasks
    from receiver.app.definition import App
    from receiver.core.settings import ConsumeSettings

COUNT_COMMAND: Final = "outbox_count_waiting"
REPLY_TIMEOUT_S: Final = 2.0
_POLL_INTERVAL_S: Final = 0.1


class NotCounted(OperationalError, OSError):  # type: ignore[misc]  # - kombu ships no types
    """The database cannot be queried. Applications catch either base class for a broker that is unavailable."""


def count_waiting_tasks(queue_name: str) -> int:
    """Return the number of waiting tasks. It blocks, and raises NotCounted."""
    try:
        worker_count = _ask_worker(queue_name)
        return _count_without_worker(queue_name) if worker_count is None else worker_count
    except (OperationalError, SettingsError) as error:
        raise NotCounted(f"the tasks of the queue {queue_name!r} cannot be counted: {error}") from error


def count_in_worker(app: App, settings: ConsumeSettings, queue_name: str) -> int:
    """Answer `COUNT_COMMAND`. This blocks, and raises OrbitError, TimeoutError and kombu's OperationalError."""
    not_relayed = _count_not_relayed(queue_name, settings.credentials.queue_id)
    due = asyncio.run(_count_in_orbit(settings))
    queue_kinds = _task_kinds_in_queue(app, queue_name)
    in_orbit = sum(
        kind.count for kind in due.kinds if (kind.handler, kind.handler_version, kind.payload_version) in queue_kinds
    )
    return in_orbit + not_relayed


def _task_kinds_in_queue(app: App, queue_name: str) -> set[tuple[str, str, str]]:
    # The kinds of the shared handlers are computed here, because the App lacks them for a queue that it does not know.
    shared_handlers = (OTHER_QUEUE_HANDLER, LARGE_HANDLER)
    kinds = {(handler, version_for_queue(queue_name), PAYLOAD_VERSION) for handler in shared_handlers}
    for capability, handler_queue in app.queues_by_capability().items():
        if handler_queue == queue_name:
            kinds.add((capability.handler, capability.handler_version, capability.payload_version))
    return kinds


def _count_not_relayed(queue_name: str, queue_id: str) -> int:
    """Count the outbox rows that are not relayed, after giving the relay a moment for those that wait now.

    A row that the relay has submitted to Orbit but not yet marked as submitted would be counted twice: here and in
    Orbit. So this waits until the rows that existed at its start are marked, for at most half of `REPLY_TIMEOUT_S`.
    `age_us` leaves out the rows that are written during the wait, because while tasks keep coming, the outbox always
    has some unmarked rows.
    """
    started_at = time.monotonic()
    while True:
        waited_s = time.monotonic() - started_at
        count = _count_rows(NOT_RELAYED, queue_name, queue_id, age_us=int(waited_s * 1e6))
        if not count or waited_s >= REPLY_TIMEOUT_S / 2:
            return count
        time.sleep(_POLL_INTERVAL_S)


async def _count_in_orbit(settings: ConsumeSettings) -> DueTasks:
    from orbit.sdk import OrbitClient  # a sender needs no client

    # The worker's other remote control commands wait until this one ends, and the sender stops waiting for the reply
    # after REPLY_TIMEOUT_S anyway.
    async with asyncio.timeout(REPLY_TIMEOUT_S), OrbitClient(settings.url, settings.credentials) as client:
        return await client.count_due_tasks()


def _ask_worker(queue_name: str) -> int | None:
    celery = next((app for app in celery_apps() if app.conf.worker_enable_remote_control), None)
    if celery is None:
        return None
    # NotOffered means that the table of remote control is missing, or that the account may not use it.
    with suppress(NotOffered):
        for reply in celery.control.broadcast(
            COUNT_COMMAND, {"queue": queue_name}, reply=True, timeout=REPLY_TIMEOUT_S, limit=1
        ):
            return next((answer.get("ok") for answer in reply.values()), None)
    return None


def _count_without_worker(queue_name: str) -> int:
    queue_id = _queue_id()
    # Results are stored under a receiver's name, so list all names. `[""]` avoids an invalid, empty IN list.
    names = [consumer_name for consumer_name, _ in _fetch(SCOPES.text)] or [""]
    in_orbit = _count_rows(WITHOUT_RESULT, queue_name, queue_id, names=names)
    return in_orbit + _count_rows(NOT_RELAYED, queue_name, queue_id, age_us=0)


def _queue_id() -> str:
    """A sender need not configure Orbit's queue if only one queue uses the database."""
    if (configured := configured_queue()) != NO_QUEUE:
        return configured
    queue_ids = [str(queue_id) for (queue_id,) in _fetch(RECEIVED_QUEUES.sql().decode())]
    if len(queue_ids) > 1:
        raise SettingsError(QUEUE_VARIABLE, "must be set, because several queues use this database")
    return queue_ids[0] if queue_ids else NO_QUEUE


def _count_rows(query: str, queue_name: str, queue_id: str, **parameters: object) -> int:
    # As hexadecimal digits, no character set of the application's connection can change the name.
    name_hex = queue_name.encode().hex()
    return sum(
        _fetch(query, name_hex=name_hex, queue_id=row_queue_id, **parameters)[0][0]
        for row_queue_id in {queue_id, NO_QUEUE}
    )


def _fetch(query: str, **values: object) -> list[tuple[Any, ...]]:
    return get_pool().fetch(query, values, OperationalError)
