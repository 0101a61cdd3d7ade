"""Build `Task` objects, the rows that the dashboard and `receiver tasks` show, from Orbit and the receiver's tables.

A caller starts with runs, with rows of the outbox, or with entries of the quarantine. `TaskReader` fetches what the
other places know about them, with a few queries for the whole list.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

import msgspec

from orbit.protocol.celery import ANNOUNCEMENTS, ID_LABEL, PAYLOAD_VERSION, call_in
from orbit.protocol.celery_names import CARRIERS, DJANGO_TASK_HANDLER, TASK_LABEL, name_of
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.search import SearchTasks
from orbit.protocol.http.tasks import OVER, DeliveryState, TaskState
from orbit.protocol.http.workers import WorkerList
from orbit.protocol.json.values import parse_time
from orbit.sdk import ErrorCode, HTTPError
from orbit.sdk.dashboard import search_tasks
from receiver.core.observe.find import EventSummary
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import view_sql
from receiver.core.records.access import RowReader
from receiver.core.records.outbox.states import RowState
from receiver.core.records.queries import Queries
from receiver.flows.reading import FlowReader
from receiver.flows.records.revocations import find_revocations
from receiver.outbox.records.revocations import Revocation, Target, make_target
from receiver.outbox.records.unsent import UnsentTasks
from receiver.tracking.deliveries import read_deliveries, read_summaries
from receiver.tracking.permissions import describe_left_out
from receiver.tracking.queues import QueueDirectory, TaskKind
from receiver.tracking.state import Location, TaskFacts, TaskStatus, decide_parts, decide_status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.celery import CeleryCall
    from orbit.protocol.http.search import FoundTask, FoundTasks
    from orbit.sdk import DeliveryRecord, OrbitClient
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.settings import ConsumeSettings
    from receiver.outbox.records.unsent import UnsentTask

QUERY_TIMEOUT_S: Final = 3.0
SHARED_HANDLERS: Final = (*CARRIERS, DJANGO_TASK_HANDLER)
"""These handlers run many different tasks, of Celery (CARRIERS) or Django, so a task's own name is in a label."""
RUN_PREFIX: Final = "run:"
KEY_PREFIX: Final = "key:"
DELIVERY_PREFIX: Final = "delivery:"
REF_PREFIXES: Final = (RUN_PREFIX, KEY_PREFIX, DELIVERY_PREFIX)
"""A task's `ref` is one of these, followed by Orbit's id of a run, the key of an outbox row, or a delivery's id."""

_REVOCATION_TTL_S: Final = 3 * 3600
"""Celery's default for how long a revoked id stays revoked."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """One of the user's tasks, by its last run.

    `id` is what the application knows it by: Celery's id, or else its key. `ref` names exactly this run, so that a
    button on an old page cannot change a later one.

    `call` is the name and the arguments of a Celery task, and None for any other.
    """

    ref: str
    id: str
    name: str
    arguments: str
    queue: str
    labels: Mapping[str, str]
    call: CeleryCall | None
    status: TaskStatus
    facts: TaskFacts

    @property
    def is_internal(self) -> bool:
        """Whether this run is an announcement that has not failed."""
        run = self.facts.run
        return run is not None and run.task.handler in ANNOUNCEMENTS and not self.status.cause

    @property
    def is_only_result(self) -> bool:
        """Whether an action concerns its result alone, and runs none of the task's code."""
        return self.status.place is Location.RESULT and not self.facts.is_body

    @property
    def has_parts(self) -> bool:
        """Whether `itself` and `result` are two rows; see `decide_parts`. Otherwise, both are this row."""
        return decide_parts(self.facts) is not None

    @property
    def itself(self) -> Task:
        if (parts := decide_parts(self.facts)) is None:
            return self
        return replace(self, ref=f"{RUN_PREFIX}{self.facts.task_id}", status=parts.itself)

    @property
    def result(self) -> Task:
        if (parts := decide_parts(self.facts)) is None:
            return self
        return replace(self, ref=f"{DELIVERY_PREFIX}{self.facts.delivery_id}", status=parts.result)


@dataclass(frozen=True, slots=True)
class _Submission:
    """What the application has submitted, in one form for Orbit, the outbox and events."""

    ref: str
    key: str
    kind: TaskKind
    labels: Mapping[str, str]
    call: CeleryCall | None

    @property
    def target(self) -> Target:
        """The id or key by which a revocation would name this task."""
        is_celery = self.kind.payload_version == PAYLOAD_VERSION
        return make_target("id", self.labels.get(ID_LABEL, "")) if is_celery else make_target("key", self.key)


class TaskReader:
    """Reads the tasks of one receiver, for one page or command.

    `left_out` gets a sentence for each thing that could not be looked at, usually for lack of a permission.

    The methods raise OrbitError and NotCommitted, and are safe to cancel.
    """

    def __init__(
        self,
        settings: ConsumeSettings,
        client: OrbitClient,
        lanes: Lane | LanePool,
        queues: QueueDirectory,
        now: datetime,
        *,
        can_read_tasks: bool,
    ) -> None:
        self.can_read_tasks = can_read_tasks
        self.left_out = [] if can_read_tasks else [describe_left_out(Permission.TASKS_READ)]
        self.settings, self.client, self.lanes, self.queues, self.now = settings, client, lanes, queues, now
        queue_id = settings.credentials.queue_id
        self.outbox = UnsentTasks(lanes, queue_id, QUERY_TIMEOUT_S)
        self.flows = FlowReader(lanes, queue_id, budget_s=QUERY_TIMEOUT_S)
        self.quarantine = Quarantine(lanes, **settings.scope)
        self.inbox = Queries(lanes, **settings.scope, budget_s=QUERY_TIMEOUT_S)
        self._rows = RowReader(lanes, settings.scope, QUERY_TIMEOUT_S)

    @classmethod
    async def open(cls, settings: ConsumeSettings, client: OrbitClient, lanes: Lane | LanePool) -> Self:
        """Ask for the queues, the workers and the database's time. `settings` must have their subscription."""
        now = await RowReader(lanes, {}, QUERY_TIMEOUT_S).now()
        workers = await _none_if_denied(client.list_workers())
        page = await client.list_queues()
        queue = next(queue for queue in page.queues if queue.queue_id == settings.credentials.queue_id)
        queues = QueueDirectory(workers or WorkerList(workers=[], queue_names={}), queue)
        return cls(settings, client, lanes, queues, now.replace(tzinfo=UTC), can_read_tasks=workers is not None)

    def note_left_out(self, sentence: str) -> None:
        """Add a sentence to `left_out`, once."""
        if sentence not in self.left_out:
            self.left_out.append(sentence)

    async def if_permitted(self, permission: Permission, call: Awaitable[T]) -> T | None:
        """Return the answer to a call that needs this permission. Without it, note that, and return None."""
        if (answer := await _none_if_denied(call)) is None:
            self.note_left_out(describe_left_out(permission))
        return answer

    async def search(self, **conditions: Any) -> FoundTasks:
        """Search Orbit's tasks. `conditions` are fields of `SearchTasks`."""
        return await search_tasks(self.client, SearchTasks(subscription_id=self.settings.subscription_id, **conditions))

    async def read_runs(self, task_ids: Sequence[str]) -> list[FoundTask]:
        """Return the runs with these ids that Orbit has, and shows to this credential."""
        if not task_ids or not self.can_read_tasks:
            return []
        return (await self.search(task_ids=list(task_ids), limit=len(task_ids))).tasks

    async def read_stored_versions(self, task_ids: Sequence[str]) -> dict[str, int]:
        """Return the version of the last stored result, for each of these tasks that has one."""
        views = await self._rows.fetch(view_sql.DIGESTS, task_ids=list(task_ids))
        return {task_id: version for task_id, version, *_ in views}

    async def _read_deliveries(self, delivery_ids: Sequence[str]) -> list[DeliveryRecord]:
        return await read_deliveries(self.client, self.settings.subscription_id, delivery_ids)

    async def tasks_by_refs(self, refs: Sequence[str]) -> list[Task]:
        """Return the tasks with these refs that still exist. An outbox row can have become a run in Orbit meanwhile.

        Of a task with two parts, a delivery's ref names the result, and any other the task itself.
        """

        def with_prefix(prefix: str) -> list[str]:
            return [ref.removeprefix(prefix) for ref in refs if ref.startswith(prefix)]

        run_ids, keys, delivery_ids = with_prefix(RUN_PREFIX), with_prefix(KEY_PREFIX), with_prefix(DELIVERY_PREFIX)
        rows = await self.outbox.find_by_keys(keys)
        submitted_ids = [
            row.entry.task_id for row in rows if row.entry.state == RowState.SUBMITTED and row.entry.task_id
        ]
        refused = await self.quarantine.find_unstored(delivery_ids)
        others = await self._read_deliveries(sorted(set(delivery_ids) - {entry.delivery_id for entry in refused}))
        runs = await self.read_runs(list(dict.fromkeys([*run_ids, *submitted_ids])))
        return [
            *(task.itself for task in await self.tasks_from_runs(runs)),
            *await self.tasks_from_outbox([row for row in rows if row.entry.state != RowState.SUBMITTED]),
            *await self.tasks_from_quarantine(refused),
            *await self.tasks_from_deliveries([other for other in others if other.state is not DeliveryState.ACKED]),
        ]

    async def tasks_from_runs(self, runs: Sequence[FoundTask]) -> list[Task]:
        """Return the tasks of runs in Orbit, in the same order."""
        deliveries = {run.task.task_id: run.delivery for run in runs if run.delivery}
        unacknowledged = [
            task_id for task_id, delivery in deliveries.items() if delivery.state is not DeliveryState.ACKED
        ]
        entries = await self.quarantine.find_unstored([delivery.delivery_id for delivery in deliveries.values()])
        refusals = {entry.task_id: entry for entry in entries}  # the results that the receiver has refused to store
        # A result can be stored although Orbit has no acknowledgement yet. The task's view then has the same version as
        # the run.
        stored_versions = await self.read_stored_versions(unacknowledged)
        submissions = [_submission_from_run(run) for run in runs]
        waiting = [
            submission.target
            for submission, run in zip(submissions, runs, strict=True)
            if run.task.state is TaskState.WAITING
        ]
        revocations = await find_revocations(self._rows, waiting) or []
        tasks = []
        for submission, run in zip(submissions, runs, strict=True):
            task_id, created_at = run.task.task_id, parse_time(run.task.created_at, "created_at")
            refusal = refusals.get(task_id)
            facts = TaskFacts(
                run=run,
                refusal=refusal,
                is_stored=refusal is None and stored_versions.get(task_id, 0) >= int(run.task.version),
                is_revoked=run.task.state not in OVER and _is_revoked(submission, created_at, revocations),
                now=self.now,
            )
            task = self._build_task(submission, facts)
            tasks.append(task.result if task.status.place is Location.RESULT else task)
        return tasks

    async def tasks_from_outbox(self, rows: Sequence[UnsentTask]) -> list[Task]:
        """Return the tasks of rows in the outbox, in the same order."""
        blocked = [row.entry.key for row in rows if row.entry.state == RowState.BLOCKED]
        flows = {(flow.join.key, flow.join.queue_id): flow for flow in await self.flows.of_keys(blocked)}
        submissions = [_submission_from_outbox(row) for row in rows]
        revocations = await find_revocations(self._rows, [submission.target for submission in submissions]) or []
        return [
            self._build_task(
                submission,
                TaskFacts(
                    unsent=row,
                    flow=flows.get((row.entry.key, row.entry.queue_id)),
                    is_revoked=_is_revoked(submission, row.entry.created_at, revocations),
                    now=self.now,
                ),
            )
            for submission, row in zip(submissions, rows, strict=True)
        ]

    async def tasks_from_quarantine(self, entries: Sequence[QuarantineEntry]) -> list[Task]:
        """Return the tasks of results in the quarantine, in the same order. Orbit may have removed them."""
        runs = {
            run.task.task_id: run for run in await self.read_runs([entry.task_id for entry in entries if entry.task_id])
        }
        without_run = [entry.delivery_id for entry in entries if entry.task_id not in runs]
        events = await self.quarantine.read_abridged_events(without_run)
        records = {record.delivery_id: record for record in await self._read_deliveries(without_run)}
        tasks = []
        for entry in entries:
            run, ref = runs.get(entry.task_id or ""), f"{DELIVERY_PREFIX}{entry.delivery_id}"
            submission = (
                _submission_from_run(run) if run else _submission_from_event(ref, events.get(entry.delivery_id, ""))
            )
            facts = TaskFacts(run=run, refusal=entry, record=records.get(entry.delivery_id), now=self.now)
            tasks.append(self._build_task(replace(submission, ref=ref), facts).result)
        return tasks

    async def tasks_from_deliveries(self, records: Sequence[DeliveryRecord]) -> list[Task]:
        """Return the tasks of deliveries, in the same order. Their events describe those without a run."""
        reading = read_summaries(self.client, self.settings.subscription_id, [record.event_id for record in records])
        if not (events := await self.if_permitted(Permission.EVENTS_CONSUME, reading)):
            return []
        entries = await self.quarantine.find_unstored([record.delivery_id for record in records])
        refusals = {entry.delivery_id: entry for entry in entries}
        task_ids = list({event.task_id for event in events.values()})
        stored_versions = await self.read_stored_versions(task_ids)
        # A run only describes its last result.
        runs = {run.delivery.delivery_id: run for run in await self.read_runs(task_ids) if run.delivery}
        tasks = []
        for record in records:
            if (event := events.get(record.event_id)) is None:
                continue
            refusal = refusals.get(record.delivery_id)
            if refusal is None and stored_versions.get(event.task_id, 0) >= int(event.task_version):
                tasks.append(self.task_from_inbox(event))
                continue
            run, ref = runs.get(record.delivery_id), f"{DELIVERY_PREFIX}{record.delivery_id}"
            submission = replace(_submission_from_run(run), ref=ref) if run else _submission_from_summary(ref, event)
            facts = TaskFacts(run=run, unstored=event, record=record, refusal=refusal, now=self.now)
            tasks.append(self._build_task(submission, facts).result)
        return tasks

    def task_from_inbox(self, event: EventSummary) -> Task:
        """Return a task that Orbit has removed or does not show, from the event that the inbox has stored for it."""
        submission = _submission_from_summary(f"{RUN_PREFIX}{event.task_id}", event)
        return self._build_task(submission, TaskFacts(stored=event, now=self.now))

    def _build_task(self, submission: _Submission, facts: TaskFacts) -> Task:
        """Find the task's queue, decide its status, and choose the id and the name that are shown."""
        # An announcement is shown as the task that it is about, such as a chord's callback, in that task's queue. "v1"
        # is the usual version of a task.
        announced_name = submission.call.name if submission.call and submission.kind.handler in ANNOUNCEMENTS else ""
        queue = self.queues.name_of(
            TaskKind(name_of(announced_name), "v1", PAYLOAD_VERSION) if announced_name else submission.kind
        )
        if self.can_read_tasks:  # otherwise, nothing is known of the workers
            facts = replace(facts, obstacle=self.queues.obstacle_for(submission.kind, queue))
        # A task that is made from an event never has a `call`, so only its label shows whether it has a Celery id.
        may_have_celery_id = submission.call is not None or (facts.stored or facts.unstored) is not None
        return Task(
            ref=submission.ref,
            id=(may_have_celery_id and submission.labels.get(ID_LABEL))
            or submission.key
            or submission.ref.partition(":")[2],
            name=application_task_name(submission.kind.handler, submission.labels, submission.call),
            arguments=format_arguments(submission.call),
            queue=queue,
            labels=submission.labels,
            call=submission.call,
            status=decide_status(facts),
            facts=facts,
        )


async def _none_if_denied(call: Awaitable[T]) -> T | None:
    try:
        return await call
    except HTTPError as error:
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
        return None


def application_task_name(handler: str, labels: Mapping[str, str], call: CeleryCall | None) -> str:
    """Return the name that a task has in the application's code. No I/O."""
    if call is not None and call.name:
        return call.name
    return labels.get(TASK_LABEL, handler) if handler in SHARED_HANDLERS else handler


def format_arguments(call: CeleryCall | None) -> str:
    """Return the arguments as Celery shows them, which respects what their sender has hidden. No I/O."""
    if call is None:
        return ""
    return " ".join(text for text in (call.argsrepr, call.kwargsrepr) if text not in {"", "()", "[]", "{}"})


def _is_revoked(
    submission: _Submission, created_at: datetime, revocations: Sequence[tuple[Target, Revocation]]
) -> bool:
    """Whether a revocation applies to this task.

    Revoking a Celery id also covers a task that is sent with that id within the TTL. Revoking a key only covers a task
    that was sent before.
    """
    target, sent_at = submission.target, created_at.replace(tzinfo=None)
    ttl_s = _REVOCATION_TTL_S if target.kind == "id" else 0
    return any(revocation.covers(sent_at, ttl_s) for revoked, revocation in revocations if revoked == target)


def _submission_from_run(run: FoundTask) -> _Submission:
    task = run.task
    kind = TaskKind(task.handler, task.handler_version, task.payload_version)
    return _Submission(f"{RUN_PREFIX}{task.task_id}", task.key or "", kind, task.labels, run.call or None)


def _submission_from_outbox(row: UnsentTask) -> _Submission:
    kind = TaskKind(row.entry.handler, row.handler_version, row.payload_version)
    return _Submission(f"{KEY_PREFIX}{row.entry.key}", row.entry.key, kind, row.labels, row.call)


def _submission_from_summary(ref: str, event: EventSummary) -> _Submission:
    kind = TaskKind(event.handler, handler_version="", payload_version="")  # an event has no versions
    return _Submission(ref, event.key, kind, event.labels, None)


class _ResultWithPayload(msgspec.Struct):
    payload: msgspec.Raw = msgspec.Raw()


class _Event(msgspec.Struct):
    result: _ResultWithPayload = msgspec.field(default_factory=_ResultWithPayload)


def _submission_from_event(ref: str, text: str) -> _Submission:
    """Reconstruct a submission from the text of its result event.

    Only the event of an `exactly_once` task has the payload. No event has the versions, but most tasks have "v1".
    """
    try:
        event = msgspec.json.decode(text, type=EventSummary)
    except (msgspec.MsgspecError, RecursionError):
        event = EventSummary(handler="(unreadable)")
    try:
        call = call_in(bytes(msgspec.json.decode(text, type=_Event).result.payload).decode())
    except (msgspec.MsgspecError, RecursionError):
        call = call_in("")  # a call without a name, which stands for "no Celery task" below
    kind = TaskKind(event.handler, "v1", PAYLOAD_VERSION if call.name else "v1")
    return _Submission(ref, event.key, kind, event.labels, call if call.name else None)
