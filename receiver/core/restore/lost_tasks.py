"""Find the tasks that Orbit has accepted from the outbox and then lost, because its own database was restored.

A task whose result is stored has run, so Orbit is only asked about the *unanswered* outbox rows: those that are
submitted, but have no result.

The argument `removed_until` returns the time up to which Orbit's retention has deleted tasks. A task that may have been
deleted on purpose does not count as lost.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.errors import ErrorCode
from orbit.protocol.json.values import parse_time
from orbit.runtime.progress import idle
from orbit.sdk import HTTPError, InvalidRequest
from receiver.core.records.outbox.rows import TaskList

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.sdk import OrbitClient
    from receiver.core.records.outbox.rows import Outbox, OutboxEntry

RECENT_ROWS: Final = 20_000
"""`status` runs often, so it compares about this many rows."""
RECENT_ROWS_IF_BRIEF: Final = 10_000
SPOT_CHECKS: Final = 100
"""A web page refreshes itself, so its brief check reads fewer rows, and asks Orbit about a sample of this size.

A restore loses an unbroken series of tasks. So the sample can only miss a short series in a long backlog.
"""
COMPARE_TIMEOUT_S: Final = 20.0

_TOO_SLOW: Final = "the comparison with Orbit takes too long; run: receiver verify --platform"


class CannotReadTasks(Exception):
    def __init__(self) -> None:
        super().__init__("tasks of the outbox have no result yet, and asking whether Orbit has them needs tasks:read")


class RecentLostTasks(NamedTuple):
    """The lost tasks among those that were submitted last.

    Rows that were submitted before `since` were not compared. If the comparison of the others was incomplete,
    `unfinished` has the reason.
    """

    tasks: TaskList = TaskList()
    since: datetime | None = None
    unfinished: str | None = None


async def find_recent_lost_tasks(
    client: OrbitClient, outbox: Outbox, removed_until: Callable[[], Awaitable[str | None]], *, is_brief: bool = False
) -> RecentLostTasks:
    """Find lost tasks with bounded work. Raises OrbitError and NotCommitted. Safe to cancel."""
    since = await outbox.start_of_latest(RECENT_ROWS_IF_BRIEF if is_brief else RECENT_ROWS)
    keys: list[str] = []
    unfinished = None
    try:
        async with asyncio.timeout(COMPARE_TIMEOUT_S):
            if is_brief:
                sample = await outbox.sample_without_result(since, SPOT_CHECKS)
                keys += (entry.key for entry in await _lost_among(client, sample, removed_until))
            else:
                async for page in find_lost_tasks(client, outbox, removed_until, since):
                    keys += (entry.key for entry in page)
    except CannotReadTasks as error:
        unfinished = str(error)
    except TimeoutError:
        unfinished = _TOO_SLOW
    return RecentLostTasks(await outbox.describe_tasks(keys) if keys else TaskList(), since, unfinished)


async def find_lost_tasks(
    client: OrbitClient,
    outbox: Outbox,
    removed_until: Callable[[], Awaitable[str | None]],
    since: datetime | None = None,
) -> AsyncIterator[list[OutboxEntry]]:
    """Yield pages of the submitted rows that have no stored result, and whose tasks Orbit does not have.

    Raises CannotReadTasks, OrbitError and NotCommitted. Safe to cancel.
    """
    async for entries in outbox.pages_without_result(since):
        yield await _lost_among(client, entries, removed_until)


async def _lost_among(
    client: OrbitClient, entries: list[OutboxEntry], removed_until: Callable[[], Awaitable[str | None]]
) -> list[OutboxEntry]:
    # The client joins these calls into a few requests.
    known = await asyncio.gather(*(_is_in_orbit(client, entry) for entry in entries))
    unknown = [entry for entry, is_known in zip(entries, known, strict=True) if not is_known]
    # Ask for this time after the tasks. Retention goes on meanwhile, so with an earlier time, a task that it has just
    # deleted would look lost.
    if unknown and (until := await removed_until()):
        removed = parse_time(until, "removed_until")
        unknown = [entry for entry in unknown if not _may_be_removed(entry, removed)]
    return unknown


async def find_removed_tasks(
    client: OrbitClient, entries: list[OutboxEntry], removed_until: Callable[[], Awaitable[str | None]]
) -> list[OutboxEntry]:
    """Return those of the submitted rows whose tasks Orbit's retention has deleted.

    Raises CannotReadTasks and OrbitError. Safe to cancel.
    """
    if not entries or not (until := await removed_until()):
        return []
    old = [entry for entry in entries if _may_be_removed(entry, parse_time(until, "removed_until"))]
    with idle():  # each request has a deadline, but they can wait for each other
        known = await asyncio.gather(*(_is_in_orbit(client, entry) for entry in old))
    return [entry for entry, is_known in zip(old, known, strict=True) if not is_known]


async def _is_in_orbit(client: OrbitClient, entry: OutboxEntry) -> bool:
    try:
        await client.get_task(entry.task_id or "")
    except InvalidRequest:
        # The row's task id is malformed, so somebody has edited it. Count the task as lost, because submitting it again
        # under its key brings the right id back.
        return False
    except HTTPError as error:
        if error.code == ErrorCode.PERMISSION_DENIED:
            raise CannotReadTasks from error
        if error.code != ErrorCode.NOT_FOUND:
            raise
        return False
    return True


def _may_be_removed(entry: OutboxEntry, removed_until: datetime) -> bool:
    """Whether the task is old enough to have finished by this time.

    Usually, the `created_at` of its outbox row tells. But the row can be younger than the task, if a replay or the
    application has written a key for which Orbit already had a task. So the task's id counts too, whose first 12
    hexadecimal digits are the time of its creation in milliseconds.
    """
    if entry.created_at.replace(tzinfo=UTC) <= removed_until:
        return True
    return entry.task_id is not None and entry.task_id[:12] <= f"{int(removed_until.timestamp() * 1000):012x}"
