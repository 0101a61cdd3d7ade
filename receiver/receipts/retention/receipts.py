"""Delete the receipts of `once` when no task that could read them can run again.

Receipts belong to a history, each of whose tasks is a *run*. A history is named by the key of its first task. An
operator's retry has the same key. A retry by Celery, a *successor*, has a key that is derived from it. A *writer* is a
run that has written receipts; its `task_key` is the key of its history, which need not be its own.

Each run usually has a row in the outbox, and a view. While a history has receipts, pruning keeps both for all its runs;
see `keys_with_receipts`. That has two effects. The outbox lists the runs of the history, including those that Orbit has
yet to get or has lost. And a key cannot be used for a new task, which would skip its steps, before its receipts are
deleted.

The receipts are deleted when all runs of the history are finished:

| a run that           | counts as finished                                                                       |
| -------------------- | ---------------------------------------------------------------------------------------- |
| is not submitted     | only if it was discarded, and that is older than the retention of failed tasks           |
| has a stored result  | when that is older than the retention, and Orbit has nothing but successes under its key |
| has no stored result | after the retention of failed tasks, if Orbit has deleted it rather than lost it         |
"""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.json.values import parse_time
from orbit.sdk import TaskState
from receiver.core.records import quarantine, view_sql
from receiver.core.records.access import LONG_AGO, execute_each, keyset_pages
from receiver.core.records.holds import PAGE_SIZE, keys_with_receipts
from receiver.core.records.outbox.states import DERIVED_PREFIX, NO_QUEUE, RowState, is_derived
from receiver.core.restore.deliveries import events_in_orbit
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.retention.common import Cleanup, can_still_run, run_paced
from receiver.core.retention.removal import split_into_batches
from receiver.receipts.records import histories
from receiver.receipts.records.histories import ReceiptWriter

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.retention.common import Commit
    from receiver.core.retention.removal import Cutoffs

RELAYED_WITHIN: Final = timedelta(minutes=1)
"""A successor is usually submitted to Orbit this soon after the run before it has finished.

So the quick search for successors also reads the outbox rows that are up to this much younger than the cutoff."""


class _Run(NamedTuple):
    """A task of a history. `state` is that of its outbox row.

    `seen_at` is when it has last written a receipt, or the time of its outbox row. The age of a run without a stored
    result is measured from there.
    """

    key: str
    task_id: str
    seen_at: datetime
    state: str = RowState.SUBMITTED


class ReceiptCleanup(Cleanup):
    """One pass over the receipts. It must run before any outbox rows or views are deleted."""

    def __init__(self, client: OrbitClient, lane: Lane | LanePool, commit: Commit, cutoffs: Cutoffs) -> None:
        super().__init__(client, lane, commit)
        self._cutoffs = cutoffs
        self._successors: dict[bool, dict[str, set[str]]] = {}

    async def remove(self) -> None:
        """Delete the receipts of the finished histories."""
        cutoff_ms = max(0, int(self._cutoffs.finished.replace(tzinfo=UTC).timestamp() * 1000))
        before_id = f"{cutoff_ms:012x}"  # a task's id begins with the time of its creation in this form
        fetch = partial(self._rows.fetch, histories.WRITERS, before_id=before_id)
        async for page in keyset_pages(fetch, after=""):
            writers = [ReceiptWriter._make(row) for row in page]
            finished = await run_paced(self._finished_writers(writers, thorough=False))
            # No task writes these rows any more, so no transaction of the application can meet our locks.
            while rows := await self._rows.fetch(histories.SIZES, task_ids=[writer.task_id for writer in finished]):
                for batch in split_into_batches((columns, size) for *columns, size in rows):
                    await run_paced(self._commit(partial(execute_each, statement=histories.DELETE, rows=batch)))

    async def _finished_writers(self, writers: Sequence[ReceiptWriter], *, thorough: bool) -> list[ReceiptWriter]:
        """Return the writers in whose histories all runs are finished.

        Successors can only be found by reading the outbox's rows with derived keys, of which there are many. But one
        unfinished run is enough to keep a history. So the first round only reads the old and the unsent rows, which
        nearly always show such a run if there is one. It can miss a recent successor, though. So if a history looks
        finished, but Celery may have retried its last known run, a second round with `thorough` reads all those rows.
        """
        runs_of = await self._runs_of(writers, thorough=thorough)
        outcomes = await self._outcomes_of(run for writer_runs in runs_of.values() for run in writer_runs)
        in_orbit = await self._events_in_orbit([outcome.event_id for outcome in outcomes.values()])
        finished: list[ReceiptWriter] = []
        to_check_thoroughly: list[ReceiptWriter] = []
        for writer, writer_runs in runs_of.items():
            if await self._are_all_finished(writer_runs, outcomes, in_orbit):
                # Task ids begin with their time of creation, so the highest is that of the last run.
                last_outcome = outcomes.get(max(run.task_id for run in writer_runs))
                may_have_successor = (
                    writer.is_celery and not thorough and (last_outcome is None or last_outcome.may_continue)
                )
                (to_check_thoroughly if may_have_successor else finished).append(writer)
        return finished + (
            await self._finished_writers(to_check_thoroughly, thorough=True) if to_check_thoroughly else []
        )

    async def _runs_of(self, writers: Sequence[ReceiptWriter], *, thorough: bool) -> dict[ReceiptWriter, list[_Run]]:
        """Return the runs in the history of each writer.

        They include the writer itself, because a scheduled task and an operator's retry have no outbox row.
        """
        has_celery = any(writer.is_celery for writer in writers)
        successors = await self._successors_by_history(thorough=thorough) if has_celery else {}
        task_keys = {writer.task_key for writer in writers}
        history_of = {key: task_key for task_key in task_keys for key in (task_key, *successors.get(task_key, ()))}
        runs_in_outbox: dict[str, list[_Run]] = defaultdict(list)
        for keys in split_into_batches((key, 0) for key in history_of):
            for row in await self._outbox.find_by_keys(*keys):
                if row.queue in {self._queue_id, NO_QUEUE}:  # a row that names no queue can be for ours
                    runs_in_outbox[history_of[row.key]].append(_Run(row.key, row.task_id or "", row.due_at, row.state))
        return {
            writer: [_Run(writer.task_key, writer.task_id, writer.written_at), *runs_in_outbox[writer.task_key]]
            for writer in writers
        }

    async def _successors_by_history(self, *, thorough: bool) -> dict[str, set[str]]:
        """Map the first key of each history with receipts to the keys of its successors.

        The answer is cached for the whole pass, so it misses a successor that is sent during the pass. That is safe,
        because the run that sends it has only just ended, and so keeps its history from counting as finished.
        """
        if thorough not in self._successors:
            successors: dict[str, set[str]] = defaultdict(set)
            async for keys in self._derived_keys(thorough=thorough):
                for key, history in (await run_paced(keys_with_receipts(self._rows, keys))).items():
                    if key != history:
                        successors[history].add(key)
            self._successors[thorough] = successors
        return self._successors[thorough]

    async def _derived_keys(self, *, thorough: bool) -> AsyncIterator[list[str]]:
        if thorough:
            async for rows in self._rows.pages(histories.KEYS_LIKE, PAGE_SIZE, pattern=f"{DERIVED_PREFIX}%"):
                yield [key for (key,) in rows]
            return
        pages_of = partial(self._outbox.pages, queues=(self._queue_id, NO_QUEUE))
        unsent = pages_of(RowState.REFUSED, RowState.WAITING)
        for pages in (unsent, pages_of(RowState.SUBMITTED, before=self._cutoffs.finished + RELAYED_WITHIN)):
            async for page in pages:
                yield [row.key for row in page if is_derived(row.key)]

    async def _outcomes_of(self, runs: Iterable[_Run]) -> dict[str, view_sql.Outcome]:
        """Return the stored outcomes by task id. If receivers with different names have one, the latest counts."""
        names, outcomes = await self._outbox.receiver_names(), {}
        for task_ids in split_into_batches((task_id, 0) for task_id in {run.task_id for run in runs}):
            for task_id, *columns in await self._rows.fetch(view_sql.OUTCOMES, names=names, task_ids=task_ids):
                outcomes[task_id] = view_sql.Outcome(*columns)
        return outcomes

    async def _events_in_orbit(self, event_ids: list[str]) -> set[str]:
        """Return those of the events that Orbit still has.

        This takes one request for many tasks. And while a search by key only finds the tasks that our own application
        has submitted, a subscription also has the events of other applications that use the queue.
        """
        in_orbit: set[str] = set()
        for subscription in (await self._client.list_subscriptions()).subscriptions:
            in_orbit |= await events_in_orbit(self._client, subscription.subscription_id, event_ids)
        return in_orbit

    async def _are_all_finished(
        self, runs: Sequence[_Run], outcomes: dict[str, view_sql.Outcome], in_orbit: set[str]
    ) -> bool:
        for run in runs:
            if not await self._is_finished(run, outcomes.get(run.task_id), in_orbit):
                return False
        return True

    async def _is_finished(self, run: _Run, outcome: view_sql.Outcome | None, in_orbit: set[str]) -> bool:
        """Apply the table in the module's docstring to one run."""
        if run.state != RowState.SUBMITTED:
            return run.state == RowState.DISCARDED and run.seen_at < self._cutoffs.failed
        if outcome is None:
            return run.seen_at < self._cutoffs.failed and await self._is_removed_without_result(run)
        if outcome.stored_at >= self._cutoffs.finished:
            return False
        has_succeeded, is_in_orbit = outcome.state == TaskState.SUCCEEDED, outcome.event_id in in_orbit
        if is_in_orbit and not has_succeeded:  # an operator can still retry it
            return False
        # Of the tasks with one key, Orbit deletes a successful one last. So if that is gone, all are, and the usual
        # case needs no further request.
        if has_succeeded and not is_in_orbit:
            return True
        return not await can_still_run(self._client, run.key)

    async def _is_removed_without_result(self, run: _Run) -> bool:
        """Whether Orbit's retention has deleted the task, and its result does not wait in the quarantine.

        A result that is yet to be stored, from Orbit or from there, can still send a successor. That is even true of a
        success, because a task that Celery retries can count as succeeded in Orbit.
        """
        if (await self._client.find_tasks(run.key)).tasks:
            return False
        # If the retention has not got this far, Orbit has not deleted the task but lost it, as in a restore.
        if await self._removed_until() < run.seen_at:
            return False
        return not await self._rows.fetch(
            quarantine.HAS_RESULT_OF_TASK, task_id=run.task_id, since=self._cutoffs.failed
        )

    async def _removed_until(self) -> datetime:
        """Return the time up to which Orbit's retention has deleted tasks.

        The client's `get_removal` would need a permission that `receiver prune` does not have, so ask a subscription.
        """
        for subscription in (await self._client.list_subscriptions()).subscriptions:
            if until := await PermanentLosses(
                self._client, self._rows.lane, {}, subscription.subscription_id
            ).removed_until():
                return parse_time(until, "removed_until").replace(tzinfo=None)
        return LONG_AGO
