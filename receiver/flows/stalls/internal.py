"""Find internal tasks that keep failing or were cancelled, for `receiver status`, `receiver dismiss` and the dashboard.

An *internal task* does Celery's follow-up work: it reports ("announces") the outcome of another task, or sends a
chord's callback. Hence the name `announcements` in the code. Two kinds of trouble with them could go unnoticed:

- One keeps failing. The lists of tasks leave it out until it has used up its attempts, which takes a long time.
- One was cancelled, as by `orbit task cancel --all`, so that a chord's callback is never sent.

A chord is stuck if its join is released, but the internal task with the join's key was cancelled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from orbit.protocol.celery import ANNOUNCEMENTS
from orbit.protocol.http.search import FOUND_MAX, SearchTasks
from orbit.protocol.http.tasks import OVER, TaskState
from orbit.sdk import ErrorCode, HTTPError
from orbit.sdk.dashboard import search_tasks
from receiver.core.records.access import RowReader
from receiver.core.records.join_states import Join, JoinState, chord_join_id
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, MAX_NAMED, MAX_ROWS
from receiver.flows.records import blocked
from receiver.flows.records.joins import lookups

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.history import AttemptRecord
    from orbit.protocol.http.search import FoundTask
    from orbit.sdk import OrbitClient


class FailingInternalTask(NamedTuple):
    """An internal task, and the cause of its last failure."""

    run: FoundTask
    cause: str

    @property
    def is_over(self) -> bool:
        """Whether it gets no further attempt."""
        return self.run.task.state in OVER


class CancelledChord(NamedTuple):
    """A complete chord's join, and the cancelled internal task that should have sent its callback."""

    join: Join
    run: FoundTask


async def find_failing_internal_tasks(client: OrbitClient, subscription_id: str) -> list[FailingInternalTask]:
    """Return the newest internal tasks that keep failing or have failed permanently.

    Raises OrbitError. Safe to cancel.
    """
    unfinished = await list_internal_tasks(
        client, subscription_id, [TaskState.WAITING, TaskState.LEASED, TaskState.RUNNING]
    )
    attempted_again = [run for run in unfinished if run.task.attempt_count > 1]
    failing = []
    # A report names at most MAX_NAMED tasks, so only the attempts of that many are fetched.
    for run in sorted(attempted_again, key=lambda run: -run.task.attempt_count)[:MAX_NAMED]:
        page = await client.list_attempts(run.task.task_id, limit=FOUND_MAX)
        if cause := repeated_failure(page.attempts):
            failing.append(FailingInternalTask(run, cause))
    ended = await list_internal_tasks(
        client, subscription_id, [TaskState.FAILED, TaskState.NEEDS_REVIEW], limit=MAX_NAMED
    )
    return [*failing, *(FailingInternalTask(run, run.task.cause or "unknown") for run in ended)]


async def find_cancelled_chords(
    client: OrbitClient, lanes: Lane | LanePool, subscription_id: str
) -> list[CancelledChord]:
    """Return the chords whose internal task was cancelled, unless an operator has retried or dismissed them.

    After a retry, the search omits the cancelled run. After `receiver dismiss`, the join is not RELEASED any more.

    Raises OrbitError, and NotCommitted if the database cannot be read. Safe to cancel.
    """
    # Start from the cancelled tasks, and not from the released joins. Each task that waits for others with the option
    # `after=[keys]` has a join too, and no index separates these many joins from the few of chords.
    cancelled = await list_internal_tasks(client, subscription_id, [TaskState.CANCELLED])
    runs = {run.task.key: run for run in cancelled if run.task.key}
    rows = RowReader(lanes, {}, CALL_TIMEOUT_S)
    # The outbox row of each cancelled task says whether it was to send a chord's callback. It also has the chord's id,
    # unless the callback is large. In that case, the join is found by the task's key.
    chords = [row for row in await blocked.read_announcements(rows, list(runs)) if row.is_chord]
    join_ids = [chord_join_id(row.chord) for row in chords if row.chord]
    keys_without_chord_id = [row.key for row in chords if not row.chord]
    return [
        CancelledChord(join, runs[join.key])
        for join in await lookups.fetch_by_ids_or_keys(rows, join_ids, keys_without_chord_id, JoinState.RELEASED)
        if join.state == JoinState.RELEASED and join.key and join.key in runs
    ]


async def list_internal_tasks(
    client: OrbitClient, subscription_id: str, states: list[TaskState], *, limit: int = MAX_ROWS
) -> list[FoundTask]:
    """Return the newest internal tasks in these states. Raises OrbitError. Safe to cancel.

    Orbit's search leaves out the runs that an operator's retry has replaced.
    """
    search = SearchTasks(
        subscription_id=subscription_id,
        states=states,
        handlers=sorted(ANNOUNCEMENTS),  # the names that internal tasks have in Orbit
        announcements=True,  # otherwise, the search only finds those that have failed
        limit=min(limit, FOUND_MAX),
    )
    runs: dict[str, FoundTask] = {}
    try:
        async for page in search_pages(client, search, limit):
            runs |= {run.task.task_id: run for run in page if run.task.state in states}
    except HTTPError as error:
        # A receiver also works without the permission tasks:read. `status` and the dashboard name it.
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
    return list(runs.values())


async def search_pages(client: OrbitClient, search: SearchTasks, limit: int) -> AsyncIterator[Sequence[FoundTask]]:
    """Yield the pages of a search, with at most `limit` tasks in all. Raises OrbitError. Safe to cancel."""
    for _ in range(limit // search.limit):
        page = await search_tasks(client, search)
        yield page.tasks
        if not page.next:
            return
        search = replace(search, after=page.next)


def repeated_failure(attempts: Sequence[AttemptRecord]) -> str | None:
    """Return the last error code if a task has run at least twice, and its last attempt has failed. No I/O.

    A single failure is not reported, because a deploy can cost one attempt.
    """
    finished = [attempt for attempt in attempts if attempt.started_at and attempt.ended_at]
    if len(finished) > 1 and finished[-1].outcome != "SUCCEEDED":
        return finished[-1].error_code or finished[-1].outcome or None
    return None
