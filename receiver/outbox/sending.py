"""Submit rows of the outbox to Orbit, for the relay.

If the worker of this process has a free slot for each task of a batch, the tasks are *offered* to it: it submits them
through its own connection to Orbit, so that it can start them at once. All others are submitted in one HTTP request.

Orbit makes only one task for a key, so a row can safely be sent twice, as when an offer is answered too late. For a
random key, that only holds until Orbit's retention removes the task.
"""

from __future__ import annotations

import asyncio
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeAlias

import msgspec

from orbit import tracing
from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json.values import parse_time
from orbit.protocol.trace import TraceContext
from orbit.sdk import OrbitError
from receiver.core.records.outbox.identity import RowName, is_task_of_row
from receiver.core.records.outbox.states import OTHER_ARGUMENTS, RowState, is_derived
from receiver.outbox.outcome import AMBIGUOUS_QUEUE, DAMAGED, OLDER_THAN_RETENTION, classify_answer
from receiver.outbox.records.claims import SendResult
from receiver.outbox.records.inserts import DIGEST_LABEL
from receiver.outbox.request import decode_request

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from concurrent.futures import Future

    from orbit.protocol.http.tasks import SubmitTask
    from orbit.sdk import OrbitClient
    from receiver.outbox.records.claims import DueTask

    _Tasks: TypeAlias = dict[DueTask, "_Submission"]

OFFER_TIMEOUT_S: Final = 1.0
"""After this long, an offered task is also submitted by HTTP, because a task can block the worker's event loop."""


class _Submission(NamedTuple):
    """A decoded row, in the order of fields that `OrbitClient.submit_many` takes."""

    key: str
    task: SubmitTask
    trace: TraceContext | None


class OwnWorker(Protocol):
    """What the relay needs from the worker of its own process, which runs in another thread."""

    @property
    def free(self) -> int:
        """How many more tasks could start now."""

    @property
    def has_backlog(self) -> bool:
        """Whether tasks wait for it."""

    def leaves_to_others(self, task: SubmitTask) -> bool:
        """Whether a worker of the same application with other queue names could start this task at once."""

    def offer(self, key: str, task: SubmitTask, trace: TraceContext | None) -> Future[str | None] | None:
        """Submit a task and ask to start it here. It is only known to be submitted if the future has the task's id."""


class Sender:
    """Submits batches of rows. `removed_until` asks Orbit up to which time its retention has removed tasks."""

    def __init__(self, client: OrbitClient, removed_until: Callable[[], Awaitable[str | None]]) -> None:
        self._client = client
        self._removed_until = removed_until
        self._queue_id = client.credentials.queue_id
        self.hold_back: Callable[[], Awaitable[SendResult | None]] | None = None
        """Is called before each batch. If it returns an outcome, all rows get that, and none is sent."""
        self.subscription_id: str | None = None
        """With this, each task names its row, and a row only stands for a task that was made for it."""

    def are_for_other_workers(self, rows: list[DueTask], worker: OwnWorker | None) -> bool:
        if worker is None or not rows:
            return False
        try:
            return all(worker.leaves_to_others(decode_request(row.request, self._queue_id)) for row in rows)
        except (InvalidJSON, msgspec.MsgspecError):
            return False

    async def send(
        self, rows: list[DueTask], worker: OwnWorker | None, *, is_ambiguous: bool
    ) -> dict[DueTask, SendResult]:
        """Submit the rows, and return the outcome of each. Safe to cancel: Orbit recognises keys that are sent again.

        `is_ambiguous` says that the rows name no queue, although receivers of several queues use this database.
        """
        if self.hold_back is not None and (held := await self.hold_back()) is not None:
            return dict.fromkeys(rows, held)
        outcomes = {row: AMBIGUOUS_QUEUE for row in rows if is_ambiguous and not row.has_chosen_queue}
        rows = [row for row in rows if row not in outcomes]
        try:
            removed_until = await self._removed_until() if any(row.old_since for row in rows) else None
        except OrbitError as error:
            # The rows' age cannot be judged, so send none.
            try_later = classify_answer(error, is_only_task=False)._replace(state=RowState.WAITING)
            return outcomes | dict.fromkeys(rows, try_later)
        tasks: _Tasks = {}
        for row in rows:
            if _is_older_than_retention(row, removed_until):
                outcomes[row] = OLDER_THAN_RETENTION
                continue
            trace = TraceContext.read(*(row.trace or b"").decode(errors="replace").split(" ", 1))  # None if invalid
            try:
                tasks[row] = _Submission(row.key, self._decode(row), trace)
            except (InvalidJSON, msgspec.MsgspecError):
                outcomes[row] = DAMAGED
        # If the worker cannot start them all, some wait anyway. One HTTP request then keeps their order, and lets
        # all workers share them.
        if worker is not None and 0 < len(tasks) <= worker.free:
            outcomes |= await self._submit_through_worker(worker, tasks)
        if remaining := {row: task for row, task in tasks.items() if row not in outcomes}:
            outcomes |= await self._submit_by_http(remaining)
        return outcomes

    def _decode(self, row: DueTask) -> SubmitTask:
        task = decode_request(row.request, self._queue_id)
        if self.subscription_id is None:
            return task
        return msgspec.structs.replace(task, outbox_row=RowName(self.subscription_id, row.row_id).text)

    def _is_own_task(self, row: DueTask, name: RowName | None) -> bool:
        return self.subscription_id is None or row.accepts_any_task or is_task_of_row(row.key, row.row_id, name)

    async def _submit_through_worker(self, worker: OwnWorker, tasks: _Tasks) -> dict[DueTask, SendResult]:
        with tracing.submission(self._queue_id):
            offers = {
                row: asyncio.wrap_future(offer)
                for row, (key, task, trace) in tasks.items()
                if (offer := worker.offer(key, task, trace or tracing.current())) is not None
            }
            if offers:
                await asyncio.wait(offers.values(), timeout=OFFER_TIMEOUT_S)
        task_ids = {row: offer.result() for row, offer in offers.items() if offer.done()}
        return {row: SendResult(RowState.SUBMITTED, task_id=task_id) for row, task_id in task_ids.items() if task_id}

    async def _submit_by_http(self, tasks: _Tasks) -> dict[DueTask, SendResult]:
        outcomes = {}
        for row, result in zip(tasks, await self._client.submit_many(tasks.values()), strict=True):
            task = tasks[row].task
            digest = (task.labels or {}).get(DIGEST_LABEL)
            outcomes[row] = classify_answer(
                result,
                is_only_task=len(tasks) == 1,
                has_derived_key=is_derived(row.key),
                digest=digest,
                is_own=partial(self._is_own_task, row),
            )
            if digest is None and task.handler == DJANGO_TASK_HANDLER and outcomes[row].reason == OTHER_ARGUMENTS:
                # Without a digest of the arguments, Orbit has compared the whole payload. That of a Django task has
                # times, which always differ in a replay.
                outcomes[row] = SendResult(RowState.SUBMITTED, task_id=outcomes[row].task_id)
        return outcomes


def _is_older_than_retention(row: DueTask, removed_until: str | None) -> bool:
    """A restore can bring back a row whose task has run and whose key Orbit has forgotten, so it would run again."""
    if not removed_until or not row.old_since:
        return False
    return row.old_since.replace(tzinfo=UTC) <= parse_time(removed_until, "removed_until")
