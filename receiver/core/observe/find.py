"""Look up results by a task's id or idempotency key, for `receiver show`, `receiver outbox` and the web pages.

A failed result is one that Orbit has delivered, but that the receiver could not store, so it is looked up in Orbit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import msgspec

from orbit.protocol.celery import continuation_in
from orbit.protocol.http.replay import ReplaySource
from orbit.sdk import OrbitError
from receiver.core.inbox.attempts import RETRYING
from receiver.core.records.event_sql import CREATE_KEY_INDEX
from receiver.core.records.queries import TooLarge
from receiver.core.restore.deliveries import fetch_events, list_tried_deliveries

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import OrbitClient
    from receiver.core.records.queries import Queries, StoredEvent


class NoKeyIndex(TooLarge):
    """The inbox is too large to search by key without an index, and asking Orbit failed. The argument is that error."""

    def __str__(self) -> str:
        return (
            f"the inbox is too large to search it by key, and Orbit could not be asked ({self.args[0]});"
            f" create an index: {CREATE_KEY_INDEX}"
        )


class FailedResult(NamedTuple):
    """A result that was delivered and is not stored."""

    delivery_id: str
    task_id: str | None
    key: str | None
    handler: str | None
    cause: str

    @property
    def waits_for_retry(self) -> bool:
        """Whether its function has asked for a retry, as an `exactly_once` task can. That is not a failure."""
        return self.cause == RETRYING


class EventSummary(msgspec.Struct):
    """The fields of a stored event that are displayed. Each has a default, because the stored text may be damaged."""

    event_id: str = ""
    state: str = "unreadable"
    task_id: str = ""
    task_version: str = ""
    error_code: str = ""
    occurred_at: str = ""
    key: str = ""
    handler: str = ""
    retry_of: str = ""
    labels: dict[str, str] = {}


class _EventResult(msgspec.Struct):
    result: msgspec.Raw = msgspec.Raw()


def summarize_event(stored: StoredEvent) -> EventSummary:
    """Decode a stored event for display.

    When a Celery task asks for a retry, its worker sometimes has to report that to Orbit as a success, with a mark in
    the result. The summary then has a code such as CELERY_RETRY as its `error_code`, so that it is not mistaken for a
    real success.
    """
    try:
        summary = msgspec.json.decode(stored.event, type=EventSummary)
        result = bytes(msgspec.json.decode(stored.event, type=_EventResult).result).decode()
    except msgspec.MsgspecError:
        return EventSummary()
    return msgspec.structs.replace(summary, error_code=summary.error_code or continuation_in(result) or "")


def last_task_event(events: Sequence[EventSummary]) -> EventSummary | None:
    """Return the newest event of the last task, from the events of one key, which are sorted oldest first."""
    # The newest event need not be that of the newest task: an operator can retry a task, and afterwards decide the
    # outcome of the original one. So skip each task that another one names as its `retry_of`.
    retried_ids = {event.retry_of for event in events}
    return next((event for event in reversed(events) if event.task_id not in retried_ids), None)


async def find_events_by_key(queries: Queries, client: OrbitClient, key: str) -> list[StoredEvent]:
    """Return stored events of the tasks with a key, oldest first. Raises NoKeyIndex and NotCommitted. Safe to cancel.

    A large inbox cannot be searched without an index on the key. Orbit is then asked for the ids of the tasks with this
    key, and only the last event of each is returned, which the task's view points to.
    """
    try:
        return [event for event in await queries.events_with_key(key) if summarize_event(event).key == key]
    except TooLarge:
        try:
            page = await client.find_tasks(key)
        except OrbitError as error:
            raise NoKeyIndex(error) from None
    views = [await queries.view(task.task_id) for task in page.tasks]
    return await queries.events([view.last_event_id for view in views if view is not None])


async def find_failed_results(
    client: OrbitClient, subscription_id: str, task_id: str | None, key: str | None
) -> list[FailedResult]:
    """Ask Orbit for the failed results of a task, or without `task_id` of a key. A key needs tasks:read.

    Orbit knows all failed results, while the quarantine only has the first thousand. Raises OrbitError. Safe to cancel.
    """
    if not (await client.list_failures(subscription_id)).causes:
        return []
    task_ids = [task_id] if task_id else [task.task_id for task in (await client.find_tasks(key or "")).tasks]
    # Orbit's listing for replays serves here to find a task's events that are not acknowledged. Those whose delivery
    # was tried, and has a cause of failure, are the failed results.
    unacknowledged: set[str] = set()
    for searched_id in task_ids:
        # The acknowledged events are a subset of the subscribed ones, so the symmetric difference leaves the others.
        for source in (ReplaySource.SUBSCRIBED, ReplaySource.ACKNOWLEDGED):
            page = await client.list_replay(subscription_id, source=source, task_id=searched_id)
            unacknowledged ^= {entry.event_id for entry in page.entries}
    deliveries = await list_tried_deliveries(client, subscription_id) if unacknowledged else []
    tried = {delivery.event_id: delivery for delivery in deliveries}
    return [
        FailedResult(tried[event.event_id].delivery_id, event.task_id, event.key, event.handler, cause)
        async for event in fetch_events(client, subscription_id, sorted(unacknowledged & tried.keys()))
        if (cause := tried[event.event_id].cause)
    ]
