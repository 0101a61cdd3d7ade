"""Find one task by any of its identifiers, and read its history, for the dashboard's task page and `receiver tasks`.

An operator may have Celery's id, an idempotency key, or Orbit's id of a task, an event or a delivery. The dashboard's
own links use a `ref` (see `receiver.tracking.reader.Task`).

If an `exactly_once` body fails, its exception is in the quarantine, and no attempt in Orbit has it. After the last
failure of a Celery task's body, an announcement brings that exception to Celery.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol import marker
from orbit.protocol.celery import ID_LABEL, ID_LENGTH, failure_in_result, spellings_of
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.celery import CeleryFailure
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.tasks import OVER
from orbit.protocol.json.values import parse_key, parse_time
from orbit.sdk import ErrorCode, HTTPError
from orbit.sdk.task_ids import as_orbit_id, history_of
from receiver.core.observe.find import last_task_event, summarize_event
from receiver.core.records.access import RowReader
from receiver.core.records.event_sql import CREATE_KEY_INDEX
from receiver.core.records.holds import find_histories
from receiver.core.records.outbox.states import RowState
from receiver.core.records.queries import TooLarge
from receiver.flows.records.results.rows import stored_id
from receiver.flows.records.results.statements import WRITER_OF_STATE
from receiver.receipts.records import histories
from receiver.tracking.deliveries import UNACKNOWLEDGED_STATES, find_delivery
from receiver.tracking.reader import DELIVERY_PREFIX, QUERY_TIMEOUT_S, REF_PREFIXES, RUN_PREFIX
from receiver.tracking.state import DisplayState, Location, describe_result, is_replaced, shown_cause
from receiver.tracking.timeline import TimelineEntry, late_success_timeline, orbit_timeline, result_timeline

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.http.celery import CeleryCall, CeleryHistory
    from orbit.protocol.http.history import AttemptRecord, AuditEntry
    from orbit.protocol.http.tasks import TaskSummary
    from receiver.flows.reading import Flow, FlowMember
    from receiver.tracking.reader import Task, TaskReader
    from receiver.tracking.state import TaskFacts

MAX_AUDITED_RUNS: Final = 10
"""Operators' decisions, such as a retry or a cancellation, are read for this many of the last runs."""
MAX_RECEIPTS_COUNTED: Final = 100_000
_PAGE_SIZE: Final = 100


class TaskHistory(NamedTuple):
    """Everything that the page of one task shows.

    `call` has the unabridged arguments. `has_earlier` says that there are older runs than the `timeline` shows. If the
    task waits for others, `flow` has its progress, and `members` the first of those others, each with its task if that
    is found. `receipts` counts the calls of `once` that all its runs have committed. `succeeded_late` says that a
    worker of this run has reported a success after it had lost the task.
    """

    task: Task
    call: CeleryCall | None = None
    sent_at: datetime | None = None
    worker: str = ""
    has_earlier: bool = False
    timeline: Sequence[TimelineEntry] = ()
    failure: CeleryFailure | None = None
    flow: Flow | None = None
    members: Sequence[tuple[FlowMember, Task | None]] = ()
    receipts: int = 0
    has_more_receipts: bool = False
    succeeded_late: bool = False


async def find_task(reader: TaskReader, text: str) -> Task | None:
    """Return the task that has this `ref`, id or key, by its last run. Raises what `TaskReader` raises.

    If it has ended, its `detail` also says how far its result has come.
    """
    task = await _find_last_run(reader, text) or await _find_by_result(reader, _without_id_prefix(text))
    if task is None or (run := task.facts.run) is None:
        return task
    if task.status.place is not Location.ORBIT or run.task.state not in OVER or is_replaced(run):
        return task
    if task.has_parts or task.facts.is_missed:  # its detail says so already
        return task
    # Lists trust an acknowledgement. But after a restore, only the row shows whether the result is stored.
    versions = await reader.read_stored_versions([run.task.task_id])
    facts = replace(task.facts, is_stored=versions.get(run.task.task_id, 0) >= int(run.task.version))
    return replace(task, status=task.status.with_sentence(describe_result(facts)))


async def find_repaired(reader: TaskReader, ref: str) -> Task | None:
    """Follow the ref of a failed result that is stored by now. Raises what `TaskReader` raises."""
    if not ref.startswith(DELIVERY_PREFIX):
        return None
    entry, _ = await reader.quarantine.read(ref.removeprefix(DELIVERY_PREFIX)) or (None, "")
    return await find_task(reader, entry.task_id) if entry and entry.task_id else None


def _without_id_prefix(text: str) -> str:
    rest = text.removeprefix(RUN_PREFIX).removeprefix(DELIVERY_PREFIX)
    return rest if as_orbit_id(rest) else text


async def _find_by_result(reader: TaskReader, text: str) -> Task | None:
    """Find a task by a result that waits or is stored. This also works if Orbit does not show the task itself."""
    if (orbit_id := as_orbit_id(text)) and (task := await _find_by_delivery(reader, orbit_id)):
        return task
    if not _is_key(text):
        return None
    # The inbox comes last, so that a result that is stored meanwhile is not missed.
    return await _find_unstored_by_key(reader, text) or await _find_stored_by_key(reader, text)


async def _find_by_delivery(reader: TaskReader, orbit_id: str) -> Task | None:
    async def find() -> list[Task]:
        record = await find_delivery(reader.client, reader.settings.subscription_id, orbit_id)
        return await reader.tasks_from_deliveries([record] if record else [])

    if not (tasks := await reader.if_permitted(Permission.EVENTS_CONSUME, find())):
        return None
    return await _follow_to_last_run(reader, await _read_task(reader, tasks[0].facts.task_id or "") or tasks[0])


async def _find_unstored_by_key(reader: TaskReader, key: str) -> Task | None:
    """Deliveries have no index by key, so this reads the events of the oldest ones."""
    for state in UNACKNOWLEDGED_STATES:
        page = await reader.client.list_deliveries(reader.settings.subscription_id, state=state, limit=_PAGE_SIZE)
        for task in reversed(await reader.tasks_from_deliveries(page.deliveries)):
            if key_of(task.facts) == key:
                return task
        if page.next and not reader.can_read_tasks:
            reader.note_left_out(
                f"Without the permission {Permission.TASKS_READ}, only the oldest {_PAGE_SIZE} waiting results are"
                " searched by key. An id finds any."
            )
    return None


async def _find_stored_by_key(reader: TaskReader, key: str) -> Task | None:
    try:
        events = [summarize_event(stored) for stored in await reader.inbox.events_with_key(key)]
    except TooLarge:
        reader.note_left_out(f"The inbox is too large to search it by key. Create an index: {CREATE_KEY_INDEX}")
        return None
    event = last_task_event([event for event in events if event.key == key])
    return None if event is None else reader.task_from_inbox(event)


async def _find_last_run(reader: TaskReader, text: str) -> Task | None:
    if is_ref(text) and (tasks := await reader.tasks_by_refs([text])):
        return await _follow_to_last_run(reader, tasks[0])
    text = _without_id_prefix(text)
    for find in (_find_by_orbit_id, _find_by_celery_id, _find_by_key, _find_in_flows, _find_in_outbox):
        if (task := await find(reader, text)) is not None:
            return await _follow_to_last_run(reader, task)
    return None


async def find_last_sent(reader: TaskReader, task_id: str) -> Task | None:
    """Return the task that the application has last sent with exactly this Celery id or key."""
    if len(task_id) > ID_LENGTH:
        return None
    known = await _find_by_celery_id(reader, task_id) or await _find_by_key(reader, task_id)
    unsent = await _find_in_outbox(reader, task_id)
    if known is None:
        return unsent or await _find_in_flows(reader, task_id)
    # An id can be sent again. But a row also stays in the outbox for a moment after Orbit has got its task.
    if unsent and unsent.status.state is not DisplayState.CANCELLED and key_of(unsent.facts) != key_of(known.facts):
        return unsent
    return await _follow_to_last_run(reader, known)


def is_ref(text: str) -> bool:
    """Whether a text can be the `ref` of a task. No I/O."""
    kind, _, rest = text.partition(":")
    return text.startswith(REF_PREFIXES) and (_is_key(rest) if kind == "key" else as_orbit_id(rest) == rest)


def _is_key(text: str) -> bool:
    try:
        return bool(parse_key(text, "key"))
    except InvalidValue:
        return False


async def _read_task(reader: TaskReader, task_id: str) -> Task | None:
    return next(iter(await reader.tasks_from_runs(await reader.read_runs([task_id]))), None)


async def _find_by_orbit_id(reader: TaskReader, text: str) -> Task | None:
    """Find a task by its id in Orbit, or by the id of an event or a delivery, as the receiver's log has them."""
    if (orbit_id := as_orbit_id(text)) is None:
        return None
    if (task := await _read_task(reader, orbit_id)) is not None:
        return task
    if refused := await reader.quarantine.search(orbit_id, None):
        return (await reader.tasks_from_quarantine(refused[:1]))[0]
    # The id is either that of a task that Orbit has removed, whose view names its last event, or that of an event.
    view = await reader.inbox.view(orbit_id)
    for stored in await reader.inbox.events([orbit_id if view is None else view.last_event_id]):
        event = summarize_event(stored)
        return (as_orbit_id(event.task_id) and await _read_task(reader, event.task_id)) or reader.task_from_inbox(event)
    return None


async def _find_by_celery_id(reader: TaskReader, text: str) -> Task | None:
    history = await history_of(reader.client, text) if reader.can_read_tasks else None
    return None if history is None else await _read_task(reader, history.tasks[-1].task_id)


async def _find_by_key(reader: TaskReader, text: str) -> Task | None:
    if not _is_key(text):
        return None
    # A row that is SUBMITTED has been handed to Orbit, so its task is looked up there instead.
    if rows := [row for row in await reader.outbox.find_by_keys([text]) if row.entry.state != RowState.SUBMITTED]:
        return (await reader.tasks_from_outbox(rows[:1]))[0]
    if runs := await _list_runs_with_key(reader, text):
        return await _read_task(reader, runs[-1].task_id)
    refused = await reader.quarantine.search(None, text)
    return (await reader.tasks_from_quarantine(refused[:1]))[0] if refused else None


async def _find_in_flows(reader: TaskReader, text: str) -> Task | None:
    """Find a task that waits for others, by the id of its chord or callback."""
    flow = await reader.flows.find(text)
    return await _find_by_key(reader, flow.join.key) if flow is not None and flow.join.key else None


async def _find_in_outbox(reader: TaskReader, text: str) -> Task | None:
    """Find a task that Orbit does not have yet, by Celery's id."""
    for spelling in spellings_of(text):
        if (row := await reader.outbox.with_celery_id(spelling)) is not None:
            return (await reader.tasks_from_outbox([row]))[0]
    return None


async def find_earlier_step(reader: TaskReader, text: str) -> Task | None:
    """For the id of a chain's step that was never sent, return the step that has failed before it."""
    # The failed step has also written the Celery state of the later steps, and that row has its id in Orbit.
    ids = [stored_id(spelling) for spelling in spellings_of(text)]
    rows = await RowReader(reader.lanes, {}, QUERY_TIMEOUT_S).fetch(WRITER_OF_STATE, ids=ids)
    task = await _find_by_orbit_id(reader, rows[0][0]) if rows and rows[0][0] else None
    return task and await _follow_to_last_run(reader, task)


async def _follow_to_last_run(reader: TaskReader, task: Task) -> Task:
    """Return the task by its last run, if a search has found an earlier run or an announcement.

    A task is returned as it is if its state was decided outside Orbit (`status.place`), as when its result is in the
    quarantine.
    """
    run = task.facts.run
    if run is None or task.status.place is not Location.ORBIT:
        return task
    if not is_replaced(run) and not task.is_internal:
        return task
    runs, _ = await _list_runs(reader, task)
    last = (runs and await _read_task(reader, runs[-1].task_id)) or task
    # If even the last run in Orbit was replaced, the next one may still be in the outbox.
    if last.facts.run is not None and is_replaced(last.facts.run) and task.call is not None:
        return await _find_in_outbox(reader, task.id) or last
    return last


async def _list_runs_with_key(reader: TaskReader, key: str) -> list[TaskSummary]:
    return (await reader.client.find_tasks(key, limit=_PAGE_SIZE)).tasks if reader.can_read_tasks else []


async def _list_runs(reader: TaskReader, task: Task) -> tuple[list[TaskSummary], CeleryHistory | None]:
    """Return the runs of a task, the oldest first. For a Celery task, also return Orbit's whole history of its id."""
    if task.call is not None and ID_LABEL in task.labels and reader.can_read_tasks:
        history = await reader.client.get_celery_history(task.labels[ID_LABEL])
        return history.tasks, history
    run = task.facts.run
    if run is None:
        return [], None
    return (await _list_runs_with_key(reader, run.task.key) if run.task.key else [run.task]), None


async def read_history(reader: TaskReader, task: Task) -> TaskHistory:
    """Read all that the page of a task shows. Raises what `TaskReader` raises."""
    runs, celery_history = await _list_runs(reader, task)
    run = task.facts.run
    attempts = (await reader.client.list_attempts(run.task.task_id, limit=_PAGE_SIZE)).attempts if run else []
    # An application can use an id again, so the run need not be the last one that Orbit finds by it.
    is_last = bool(runs) and (run is None or runs[-1].task_id == run.task.task_id)

    # Orbit's history of a Celery id has the failure and the unabridged call, but it describes the last run. For any
    # other run, and for a task without Celery, the failure is taken from the run's own attempts.
    call = task.call
    if celery_history is not None and is_last:
        failure = celery_history.failure or None
        if run is not None:
            call = celery_history.call
    else:
        failure = _last_failure(attempts)
    # If the result is in the quarantine, show the error that has put it there. But once a body has failed for the last
    # time (`has_given_up`), Orbit's history can have that error already, from the announcement, and `failure` stays.
    if (refusal := task.facts.refusal) is not None and not (failure and refusal.has_given_up):
        # Without its prefix, the cause reads `Class at file:line`, so the first word is the exception's class.
        exception = shown_cause(refusal.cause).partition(" ")[0]
        failure = CeleryFailure(task_id=refusal.task_id or "", exception=exception, message=refusal.message or "")

    result_entries, is_exactly_once = await _read_result_timeline(reader, task)
    # A worker only hands an `exactly_once` task back, so the last run's entries and its worker are not shown. The
    # entries in `result_entries` show when the body ran.
    worker_runs = runs[:-1] if is_exactly_once and is_last else runs
    worker_attempts = attempts if is_last and not is_exactly_once else []
    audit_logs = await _read_audit_logs(reader, runs[-MAX_AUDITED_RUNS:])
    late_successes = late_success_timeline(run.task.task_id, attempts) if run else []
    entries = [*orbit_timeline(worker_runs, worker_attempts, audit_logs), *late_successes, *result_entries]
    timeline = sorted(entries, key=lambda entry: entry.at)
    if sent_at := await _read_sent_at(reader, task, runs):
        timeline.insert(0, TimelineEntry(sent_at, "Sent"))

    flow = task.facts.flow and await reader.flows.with_members(task.facts.flow)
    receipts = await _count_receipts(reader, task)
    # First the members that keep the task from starting until an operator acts, then the unfinished ones.
    members = (*flow.held_by, *flow.pending) if flow else ()
    return TaskHistory(
        task=task,
        call=call,
        sent_at=sent_at,
        worker="" if is_exactly_once or run is None else run.task.worker or "",
        has_earlier=celery_history is not None and celery_history.has_earlier,
        timeline=timeline,
        failure=failure,
        flow=flow,
        members=[(member, await _find_member_task(reader, member)) for member in members],
        receipts=min(receipts, MAX_RECEIPTS_COUNTED),
        has_more_receipts=receipts > MAX_RECEIPTS_COUNTED,
        succeeded_late=bool(late_successes),
    )


async def has_succeeded_late(reader: TaskReader, task: Task) -> bool:
    """Whether a task needs a review although its worker has finished it. Raises what `TaskReader` raises."""
    if (run := task.facts.run) is None or task.status.state is not DisplayState.NEEDS_REVIEW:
        return False
    page = await reader.client.list_attempts(run.task.task_id, limit=_PAGE_SIZE)
    return bool(late_success_timeline(run.task.task_id, page.attempts))


def key_of(facts: TaskFacts) -> str | None:
    """Return a task's idempotency key, from the first place that knows the task."""
    if facts.run:
        return facts.run.task.key or None
    if facts.unsent:
        return facts.unsent.entry.key
    result = facts.stored or facts.unstored or facts.refusal
    return None if result is None else result.key


async def _count_receipts(reader: TaskReader, task: Task) -> int:
    """Count the task's committed calls of `once`, up to one more than MAX_RECEIPTS_COUNTED."""
    if not (key := key_of(task.facts)):
        return 0
    rows = RowReader(reader.lanes, reader.settings.scope, QUERY_TIMEOUT_S)
    # A Celery task that is retried or sent again gets a generated (derived) key of its own. But its receipts are stored
    # under the key of the first run, which is called its lineage.
    history_of = await find_histories(rows, [key])
    ((count,),) = await rows.fetch(histories.COUNT, task_key=history_of[key], most=MAX_RECEIPTS_COUNTED + 1)
    return int(count)


async def _find_member_task(reader: TaskReader, member: FlowMember) -> Task | None:
    return await _find_last_run(reader, member.task_id or member.id) or await find_earlier_step(reader, member.id)


async def _read_sent_at(reader: TaskReader, task: Task, runs: Sequence[TaskSummary]) -> datetime | None:
    """Return when the application sent the task.

    Orbit only gets a task while a worker runs, so the outbox has the better time, as long as it keeps the row.
    """
    if not runs:
        return task.facts.unsent and task.facts.unsent.entry.created_at.replace(tzinfo=UTC)
    rows = await reader.outbox.find_by_keys([runs[0].key] if runs[0].key else [])
    return min(
        [parse_time(runs[0].created_at, "created_at"), *(row.entry.created_at.replace(tzinfo=UTC) for row in rows)]
    )


async def _read_result_timeline(reader: TaskReader, task: Task) -> tuple[list[TimelineEntry], bool]:
    """Return the tries to store the task's result, and whether the task is `exactly_once`.

    An ordinary result that was stored at the first try gives no entry.
    """
    run, refusal, stored = task.facts.run, task.facts.refusal, task.facts.stored
    ended_id = run.task.task_id if run is not None and run.task.state in OVER else stored and stored.task_id
    view = await reader.inbox.view(ended_id) if ended_id else None
    result = (view and view.result) or ""
    # Until its result is acknowledged, Orbit marks an `exactly_once` run as `uncommitted`. Afterwards, only the stored
    # result tells.
    is_exactly_once = run is not None and bool(run.task.uncommitted or marker.awaits_body(run.task.task_id, result))
    # `facts.refusal` is None once the result is stored. The quarantine's entry may still tell of earlier, failed tries.
    if refusal is None and run is not None and run.delivery:
        refusal, _ = await reader.quarantine.read(run.delivery.delivery_id) or (None, "")
    elif refusal is None and stored is not None:
        refusal = await reader.quarantine.find_by_event(stored.event_id)
    # The time of storing is only shown if the body ran then, or if earlier tries have failed.
    shows_storing = view is not None and task.facts.refusal is None and (is_exactly_once or refusal is not None)
    stored_at = view.updated_at if view is not None and shows_storing else None
    return result_timeline(refusal, shown_cause(refusal.cause) if refusal else "", stored_at), is_exactly_once


class _DjangoError(msgspec.Struct):
    traceback: str = ""


class _DjangoResult(msgspec.Struct):
    error: _DjangoError


def _last_failure(attempts: Sequence[AttemptRecord]) -> CeleryFailure | None:
    """Return the last exception that a worker has reported. `django.tasks` has the traceback in its own form."""
    for attempt in reversed(attempts):
        text = bytes(attempt.result).decode() if attempt.result and attempt.error_code else ""
        if (failure := failure_in_result("", text)) is not None:
            with suppress(msgspec.MsgspecError):
                return msgspec.structs.replace(
                    failure, traceback=msgspec.json.decode(text, type=_DjangoResult).error.traceback
                )
            return failure
    return None


async def _read_audit_logs(reader: TaskReader, runs: Sequence[TaskSummary]) -> dict[str, list[AuditEntry]]:
    """Return the audit entries by the id of each run.

    A run is skipped if the credential is read-only, and so has no access to them, or if retention has just removed it.
    """
    entries_by_run = {}
    for run in runs:
        try:
            if page := await reader.if_permitted(Permission.TASKS_MANAGE, reader.client.list_audit(run.task_id)):
                entries_by_run[run.task_id] = page.entries
        except HTTPError as error:
            if error.code != ErrorCode.NOT_FOUND:
                raise
    return entries_by_run
