"""Decide whether a replay may call the function of an `exactly_once` task, or must leave it to an operator.

A task that another one has sent may name that one's rows. So it is only called when those are back as they were.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from orbit.protocol.celery import PAYLOAD_VERSION
from orbit.sdk.http.waiting import patiently
from receiver.core.records import view_sql
from receiver.core.records.access import RowReader
from receiver.core.records.outbox.key_rows import EARLIER_RERUN, read_states
from receiver.core.records.outbox.replayed import rerun_reason
from receiver.core.records.outbox.states import is_derived
from receiver.core.records.outbox.successors import RESUBMITTED_KEY_LABEL
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.adoption import RETRY_FOR_S

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient, Task
    from receiver.core.settings import ConsumeSettings


class _Headers(msgspec.Struct):
    id: str
    parent_id: str | None = None


class _Message(msgspec.Struct):
    headers: _Headers


class Doubts:
    """The methods raise OrbitError and NotCommitted. Safe to cancel and to repeat."""

    def __init__(self, client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> None:
        self._client, self._lanes, self._name = client, lanes, settings.consumer_name
        self._queue_id = settings.credentials.queue_id
        self._rows = RowReader(lanes, {"queue_id": self._queue_id}, CALL_TIMEOUT_S)

    async def apply_to(self, task: Task, event: Event) -> bool:
        """Whether an earlier task's rows are lost, or the sender is yet to be replayed."""
        if event.key is None or not is_derived(event.key):
            return False
        if await self._rows.fetch(EARLIER_RERUN, first=rerun_reason(""), own=rerun_reason(event.task_id)):
            return True
        # A task commits before it reports, so its result can follow that of a task which it has sent.
        read = partial(read_states, queue_id=self._queue_id, keys=[event.key])
        return not await self._lanes.read(read, budget_s=CALL_TIMEOUT_S) and not await self._are_senders_stored(task)

    async def _are_senders_stored(self, task: Task) -> bool:
        """For a task whose row in the outbox is not back. Only Celery names the task before: a parent, or a retry's."""
        if task.payload_version != PAYLOAD_VERSION:
            return RESUBMITTED_KEY_LABEL in task.labels  # it was only sent when its hand-back was stored
        headers = msgspec.json.decode(task.payload, type=_Message).headers
        earlier: set[str] = set()
        for celery_id in {headers.id, headers.parent_id or headers.id}:
            history = await patiently(partial(self._client.get_celery_history, celery_id), RETRY_FOR_S)
            earlier |= {run.task_id for run in history.tasks if run.task_id < task.task_id}
        if not earlier:
            return False
        views = await self._rows.fetch(view_sql.OUTCOMES, names=[self._name], task_ids=sorted(earlier))
        return earlier <= {task_id for task_id, *_ in views}
