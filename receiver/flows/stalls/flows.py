"""Find stalled flows: tasks that wait for other tasks which will never report an outcome.

Workers go on during the check. So the joins are read before and after the search for their tasks, and a flow only
counts as stalled if its join has not changed in between. A search that reaches one of its limits proves nothing, so the
remaining flows are reported as unchecked.

The two kinds of flow are checked differently. The members of a task with `after` are known, so Orbit is asked about
them. A chord's rows only list the members that have ended. But every task that leads to a chord has the chord's id in
its Celery message, so the messages of all live tasks are searched for that id.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import DatabaseError
from orbit.protocol.celery import ID_LABEL, status_of
from orbit.protocol.http.search import FOUND_MAX, SearchTasks
from orbit.protocol.http.tasks import OVER, DeliveryState, TaskState
from orbit.sdk import OrbitError
from orbit.sdk.dashboard import search_tasks
from orbit.sdk.task_ids import has_orbit_form
from receiver.core.explanations import explain_error
from receiver.core.records.access import RowReader
from receiver.core.records.join_states import CHORD_PREFIX, Join, JoinState
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, MAX_NAMED, MAX_ROWS, Outbox
from receiver.core.records.outbox.states import NO_QUEUE, valid_time
from receiver.flows.reading import Flow, FlowReader
from receiver.flows.records.joins import lookups
from receiver.flows.records.results.rows import stored_id
from receiver.flows.retention.chords import is_searchable
from receiver.flows.stalls.internal import search_pages
from receiver.flows.stalls.live import LiveTaskScan, TooManyTasks, read_messages

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.search import FoundTask
    from orbit.sdk import OrbitClient

SEARCH_LIMIT: Final = 20_000
BRIEF_SEARCH_LIMIT: Final = 2000
"""The most joins and live tasks that a check reads. The lower limit is for the dashboard, which refreshes itself."""
SEARCH_TIMEOUT_S: Final = 20.0

_UNREADABLE: Final = (
    "the messages of some live tasks cannot be searched, for example because they are compressed, or because this"
    " process lacks their encryption key"
)


class StalledFlow(NamedTuple):
    """A flow that still waits, although no task that it waits for, or that would send one, is live.

    `member` is the culprit, if it is known. For a chord, it is Celery's id of a task that has raised Celery's exception
    Ignore, and so has ended without reporting to the chord. Otherwise, it is the key of a task whose result will not
    come.

    Outside of a transaction, a chord's members are sent one by one, and no row says whether the sender is still alive.
    `may_be_sending` says that the chord may only look stalled because its remaining members are yet to be sent; see
    `_explain_chords`.
    """

    flow: Flow
    member: str | None = None
    may_be_sending: bool = False


class StallReport(NamedTuple):
    """The `stalled` flows, the oldest first. `unchecked` says why some flows could not be checked, if so.

    Only the first few flows have details such as their names.
    """

    stalled: Sequence[StalledFlow] = ()
    unchecked: str | None = None


class StallCheck:
    """One check of the flows of the client's queue."""

    def __init__(self, client: OrbitClient, lanes: Lane | LanePool, subscription_id: str, *, limit: int) -> None:
        self._client = client
        self._subscription_id = subscription_id
        self._limit = limit
        self._queue_id = client.credentials.queue_id
        self._rows = RowReader(lanes, {"queue_id": self._queue_id}, CALL_TIMEOUT_S)
        self._flows = FlowReader(lanes, self._queue_id)
        self._outbox = Outbox(lanes, self._queue_id)
        self._unchecked_reason: str | None = None

    async def run(self, within_s: float = SEARCH_TIMEOUT_S) -> StallReport:
        """Run the check, and return what was found within the time limit. Safe to cancel."""
        stalled: list[StalledFlow] = []
        try:
            async with asyncio.timeout(within_s):
                sent_at = await self._read_open_joins()
                stalled += await self._find_stalled_tasks([join for join in sent_at if not join.is_chord])
                if chords := {join: at for join, at in sent_at.items() if join.is_chord}:
                    stalled += await self._find_stalled_chords(chords)
        except TooManyTasks:
            self._unchecked_reason = f"more than {self._limit:,} tasks are unfinished"
        except TimeoutError:
            self._unchecked_reason = "the search for their tasks takes too long"
        except (OrbitError, DatabaseError) as error:
            self._unchecked_reason = explain_error(error)
        return StallReport(tuple(stalled), self._unchecked_reason)

    async def _read_open_joins(self) -> dict[Join, datetime]:
        """Return the joins to check, each with the time at which its flow was sent.

        A join is *held* if one of its members has failed or is missing. A held task with `after` is left out, because
        `receiver status` already reports it as held. A held chord is checked, because its errback is only called when
        the other members have ended.
        """
        # A row that names no queue (NO_QUEUE) is ours if ours is the only queue in this database. Otherwise, it can
        # belong to any, and is left out.
        queues = {self._queue_id} if await self._outbox.other_queues() else {self._queue_id, NO_QUEUE}
        sent_at = {}
        for state in (JoinState.WAITING, JoinState.HELD):
            rows = await self._rows.fetch(lookups.OLDEST_IN_STATE, state=state.value, most=self._limit + 1)
            if len(rows) > self._limit:
                self._unchecked_reason = f"more than {self._limit:,} flows are unfinished"
            for *columns, created_at in rows:
                join = Join._make(columns)
                # `created_at` is that of the waiting task's row in the outbox, and None if there is no such row.
                if created_at and join.queue_id in queues and (join.is_chord or state is JoinState.WAITING):
                    sent_at[join] = valid_time(created_at)
        return sent_at

    async def _find_stalled_tasks(self, waiting: Sequence[Join]) -> list[StalledFlow]:
        """Return the tasks with `after` that wait for a member whose result will never be delivered."""
        if not waiting:
            return []
        # A member is pending until a receiver with one of these names has stored its result. The first pending member
        # of each join is enough: either it is live, or the task can never start.
        names = await self._outbox.receiver_names() or [""]  # SQL does not allow an empty list after IN
        dead_member_by_join: dict[str, str] = {}
        for start in range(0, len(waiting), FOUND_MAX):
            ids = [join.id for join in waiting[start : start + FOUND_MAX]]
            pending_members = await self._rows.fetch(lookups.FIRST_PENDING_MEMBERS, ids=ids, names=names)
            task_ids = {task_id for _join_id, _key, task_id in pending_members if task_id}
            if without_result := await self._find_tasks_without_result(task_ids):
                # Orbit also delivers no further result for a task whose result was acknowledged just now. A receiver
                # stores a result before it acknowledges it, so a second read no longer finds such a member pending.
                pending_members = await self._rows.fetch(lookups.FIRST_PENDING_MEMBERS, ids=ids, names=names)
                dead_member_by_join |= {
                    join_id: key for join_id, key, task_id in pending_members if task_id in without_result
                }
        flows = await self._keep_unchanged([join for join in waiting if join.id in dead_member_by_join])
        return [StalledFlow(flow, dead_member_by_join[flow.join.id]) for flow in flows]

    async def _find_tasks_without_result(self, task_ids: set[str]) -> set[str]:
        """Return the tasks for which Orbit will deliver no further result."""
        if not (valid_ids := sorted(filter(has_orbit_form, task_ids))):
            return task_ids
        search = SearchTasks(subscription_id=self._subscription_id, task_ids=valid_ids, limit=FOUND_MAX)
        page = await search_tasks(self._client, search)
        return task_ids - {run.task.task_id for run in page.tasks if _is_live(run)}

    async def _find_stalled_chords(self, sent_at: Mapping[Join, datetime]) -> list[StalledFlow]:
        """Go through the messages of the live tasks, and return the chords that none of them mentions."""
        suspects = {join.id.removeprefix(CHORD_PREFIX): join for join in sent_at}
        has_messages = has_unreadable = False
        live = LiveTaskScan(self._client, self._subscription_id, self._rows, self._limit)
        # Each chord is a suspect until a live task's message mentions it.
        async with aclosing(live.keys(lambda: min(sent_at[join] for join in suspects.values()))) as pages:
            async for keys in pages:
                async for _, message in read_messages(self._rows, keys):
                    has_messages = True
                    has_unreadable |= not message.is_whole
                    for chord in message.mentioned_groups(suspects):
                        del suspects[chord]
                if not suspects:
                    return []
        flows = []
        for flow in await self._keep_unchanged(list(suspects.values())):
            # Not finding the id proves nothing if a message could not be decoded completely, or if the id has
            # characters that a serializer may write differently. The latter does not matter if there was no message.
            if has_unreadable or (has_messages and not is_searchable(flow.chord or "")):
                self._unchecked_reason = _UNREADABLE
            else:
                flows.append(flow)
        return await self._explain_chords(flows) if flows else []

    async def _keep_unchanged(self, suspects: Sequence[Join]) -> Sequence[Flow]:
        """Read the joins again, and return the flows of those that have not changed since the first read."""
        current = set(await lookups.fetch_by_ids(self._rows, [join.id for join in suspects[:MAX_ROWS]]))
        return await self._flows.describe_first([Flow(join) for join in suspects if join in current], MAX_NAMED)

    async def _explain_chords(self, chords: Sequence[Flow]) -> list[StalledFlow]:
        """Find out why the first few chords are stalled, as far as the rows show it."""
        ignored = await self._find_ignored_members([flow.join for flow in chords[:MAX_NAMED]])
        stalled = []
        for flow in chords[:MAX_NAMED]:
            join, member = flow.join, ignored.get(flow.join.id)
            # Celery writes the size just before it sends the last member, so the size alone does not prove that all
            # were sent. A row for the last position does. A member that has raised Ignore explains the stall anyway.
            is_fully_sent = join.size is not None and (
                member or await self._rows.fetch(lookups.HAS_POSITION, id=join.id, run=join.run, position=join.size - 1)
            )
            stalled.append(StalledFlow(flow, member, may_be_sending=not is_fully_sent))
        return [*stalled, *(StalledFlow(flow, may_be_sending=True) for flow in chords[MAX_NAMED:])]

    async def _find_ignored_members(self, chords: Collection[Join]) -> dict[str, str]:
        """Return Celery's id of each chord's newest member that has raised Ignore, by the id of the chord's join."""
        remaining = {join.id.removeprefix(CHORD_PREFIX): join for join in chords}
        member_by_join: dict[str, str] = {}
        search = SearchTasks(subscription_id=self._subscription_id, states=[TaskState.CANCELLED], limit=FOUND_MAX)
        async for runs in search_pages(self._client, search, self._limit):
            celery_ids = {run.task.key: run.task.labels[ID_LABEL] for run in runs if run.task.key and _is_ignored(run)}
            chords_by_key = {
                key: message.mentioned_groups(remaining)
                async for key, message in read_messages(self._rows, list(celery_ids))
            }
            for key, member in celery_ids.items():
                for chord in chords_by_key.get(key, set()) & remaining.keys():
                    join, member_id = remaining[chord], stored_id(member)
                    # A member that has reported to the chord after all is not the cause.
                    if not await self._rows.fetch(lookups.HAS_ENDED, id=join.id, run=join.run, member=member_id):
                        member_by_join[remaining.pop(chord).id] = member
            if not remaining:
                break
        return member_by_join


def _is_live(run: FoundTask) -> bool:
    """Whether a task is unfinished, was replaced by an operator's retry, or has a result that Orbit can deliver."""
    if run.task.state not in OVER or run.task.retried is True:
        return True
    delivery = run.delivery or None
    return delivery is not None and delivery.state not in {DeliveryState.ACKED, DeliveryState.DISCARDED}


def _is_ignored(run: FoundTask) -> bool:
    """Whether a Celery task has raised Ignore, and has not just replaced itself with another task."""
    task = run.task
    return status_of(task.state, task.error_code) == "IGNORED" and not run.replaced and ID_LABEL in task.labels
