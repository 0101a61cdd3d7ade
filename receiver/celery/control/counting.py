"""Count the due tasks of one of Celery's queues that no worker has begun.

Most of them wait in Orbit, for which a sender has no credentials, so it asks a worker by remote control. If none
answers, the outbox tells which tasks have no result. Without a worker, none of those is running.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kombu.exceptions import OperationalError

from orbit.runtime.settings import SettingsError
from receiver.app.queues import version_for_queue
from receiver.celery.apps import celery_apps
from receiver.celery.messages.conversion import LARGE_HANDLER, OTHER_QUEUE_HANDLER, PAYLOAD_VERSION
from receiver.celery.sending.own_connection import get_pool
from receiver.celery.sending.unsupported import NotOffered
from receiver.celery.sending.writing import configured_queue
from receiver.outbox.request import QUEUE_VARIABLE
from receiver.records.outbox.counts import NOT_RELAYED, WITHOUT_RESULT
from receiver.records.outbox.states import NO_QUEUE
from receiver.records.state import RECEIVED_QUEUES
from receiver.records.view_sql import SCOPES

if TYPE_CHECKING:
    from orbit.protocol.http.due import DueTasks
    from receiver.app.definition import App
    from receiver.settings import ConsumeSettings

COUNT_COMMAND: Final = "outbox_count_waiting"
"""The remote command. It is also its destination, so that a worker of 0.6.0 ignores it and logs no error."""
REPLY_TIMEOUT_S: Final = 2.0
_POLL_INTERVAL_S: Final = 0.1


class NotCounted(OperationalError, OSError):  # type: ignore[misc]  # - kombu ships no types
    """The database cannot be asked. Applications catch either class for a broker that is away."""


def count_waiting_tasks(queue_name: str) -> int:
    """Return the number of waiting tasks in any process. This blocks, and raises NotCounted."""
    try:
        worker_count = _ask_worker(queue_name)
        return _count_without_worker(queue_name) if worker_count is None else worker_count
    except (OperationalError, SettingsError) as error:
        raise NotCounted(f"the tasks of the queue {queue_name!r} cannot be counted: {error}") from error


def count_in_worker(app: App, settings: ConsumeSettings, queue_name: str) -> int:
    """Answer `COMMAND`. This blocks, and raises OrbitError, TimeoutError and kombu's OperationalError."""
    not_relayed = _count_not_relayed(queue_name, settings.credentials.queue_id)
    due = asyncio.run(_count_in_orbit(settings))
    # A call can name a queue that this worker has never heard of.
    kinds = {
        (handler, version_for_queue(queue_name), PAYLOAD_VERSION) for handler in (OTHER_QUEUE_HANDLER, LARGE_HANDLER)
    }
    for one, handler_queue in app.queues_by_capability().items():
        if handler_queue == queue_name:
            kinds.add((one.handler, one.handler_version, one.payload_version))
    in_orbit = sum(one.count for one in due.kinds if (one.handler, one.handler_version, one.payload_version) in kinds)
    return in_orbit + not_relayed


def _count_not_relayed(queue_name: str, queue_id: str) -> int:
    """Give the relay a moment for the rows that wait now, because one that is sent and not marked is in both counts.

    Later rows are left out: while tasks keep coming, the outbox always has some of that kind.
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

    # Other commands wait for this one, and the sender does not wait longer.
    async with asyncio.timeout(REPLY_TIMEOUT_S), OrbitClient(settings.url, settings.credentials) as client:
        return await client.count_due_tasks()


def _ask_worker(queue_name: str) -> int | None:
    celery = next((app for app in celery_apps() if app.conf.worker_enable_remote_control), None)
    if celery is None:
        return None
    with suppress(NotOffered):  # the table for remote control is missing or hidden
        for reply in celery.control.broadcast(
            COUNT_COMMAND, {"queue": queue_name}, [COUNT_COMMAND], reply=True, timeout=REPLY_TIMEOUT_S
        ):
            return next((answer.get("ok") for answer in reply.values()), None)
    return None


def _count_without_worker(queue_name: str) -> int:
    queue_id = _queue_id()
    names = [consumer_name for consumer_name, _ in _fetch(SCOPES.text)] or [""]
    in_orbit = _count_rows(WITHOUT_RESULT, queue_name, queue_id, names=names)
    return in_orbit + _count_rows(NOT_RELAYED, queue_name, queue_id, age_us=0)


def _queue_id() -> str:
    """Return Orbit's queue. A sender need not name it if only one uses the database."""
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
