"""`receiver show task`: print what the receiver has stored about one task.

A task without a view can still be known elsewhere: in the outbox (not submitted yet, or blocked until other tasks
finish), in the quarantine (its result was refused), or in Orbit. `show task` searches all of these.

A *failed result* is one that Orbit has delivered, but that was not stored, for example because the handler has raised.

A retry by Celery or by an operator is a new task in Orbit, so one key or one Celery id can stand for several tasks.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click
import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.sdk import OrbitClient
from orbit.sdk.task_ids import NamedTask, as_orbit_id
from orbit.terminal.celery import print_with_history, run_of
from orbit.terminal.lines import line, members, printable, shown, word
from orbit.terminal.printer import Printer
from receiver.core.command.inspection import (
    apply_orbit_discards,
    damage_field,
    exit_not_found,
    fetch_celery_history,
    json_field,
    open_tables,
    resolve_task,
    try_orbit_request,
)
from receiver.core.command.run import EXIT_FAILURE, print_stderr, with_settings
from receiver.core.observe.find import (
    FailedResult,
    NoKeyIndex,
    find_events_by_key,
    find_failed_results,
    last_task_event,
    summarize_event,
)
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import RowState
from receiver.core.records.quarantine import QuarantineState
from receiver.core.settings import load_settings
from receiver.flows.problems import add_flow_progress, describe_progress
from receiver.flows.reading import FlowReader
from receiver.outbox.commands import outbox_fields
from receiver.tracking.commands.tasks import print_task_state

if TYPE_CHECKING:
    from orbit.terminal.lines import Members
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.records.outbox.rows import OutboxEntry
    from receiver.core.records.queries import Queries
    from receiver.core.settings import Settings


@with_settings(load_settings)
async def show_task(
    settings: Settings, task_id: str | None, *, key: str | None, show_result: bool, as_json: bool
) -> None:
    """Print the view of a task, and what the quarantine and the outbox know of it.

    Without a view, print whatever else is known, and exit with 1.
    """
    if (task_id is None) == (key is None):
        raise click.UsageError("give either TASK_ID or --key")
    async with open_tables(settings) as (queries, quarantine):
        history = None
        if task_id is not None:
            task_id, history = await _identify_task(settings, queries, quarantine, task_id, as_json=as_json)
        failed_results = await _report_failed_results(quarantine, task_id, key)
        view_id = task_id or ""
        outbox_entry = None
        if key is not None:
            outbox_entry = await _find_outbox_entry(settings, key)
            view_id = await _find_last_task_id(settings, queries, key, outbox_entry)
        if (view := await queries.view(view_id)) is None:
            if outbox_entry is not None:
                Printer(as_json).members(await _describe_outbox_task(outbox_entry))
            if history is not None:
                # There is no view to print, so the fields of the history's newest task take its place.
                print_with_history(Printer(as_json), run_of(history.tasks[-1]), history)
            if await print_task_state(settings, key or view_id):
                raise SystemExit(EXIT_FAILURE)  # the state is the answer, but scripts ask whether a result is stored
            exit_not_found(
                settings,
                f"task {task_id}" if key is None else f"key {key}",
                is_known=bool(failed_results or outbox_entry or history),
            )
        last_events = await queries.events([view.last_event_id])
    row = {
        "task_id": view_id,
        "state": view.state,
        "task_version": str(view.task_version),
        "last_event_id": view.last_event_id,
        "applied_events": str(view.applied_events),
        "created_at": format_time(view.created_at),
        "updated_at": format_time(view.updated_at),
    }
    fields = {name: word(value) for name, value in row.items()}
    if last_events:
        event_summary = members(summarize_event(last_events[0]))
        names = ("error_code", "key", "handler", "retry_of", "labels")
        fields |= {name: event_summary[name] for name in names if msgspec.json.decode(event_summary[name])}
        fields |= damage_field("event", last_events[0].event, is_object=True)
    if view.result is not None:
        fields |= json_field("result", view.result)
    # A result that only waits for a retry which its function has asked for is not shown as a failure.
    if failed_results := [result for result in failed_results if not result.waits_for_retry]:
        fields |= {"failed_delivery_id": word(failed_results[0].delivery_id), "cause": word(failed_results[0].cause)}
    if outbox_entry is not None and outbox_entry.state != RowState.SUBMITTED:
        # The stored result then belongs to an earlier task with the same key.
        outbox_line = line(outbox_fields(outbox_entry), as_json=False)
        print_stderr(f"the outbox has a task with this key that is not submitted: {outbox_line}")
    print_with_history(Printer(as_json), shown(fields, documents={"result"} if show_result else ()), history)
    await print_task_state(settings, view_id)


async def _identify_task(
    settings: Settings, queries: Queries, quarantine: Quarantine, id_text: str, *, as_json: bool
) -> NamedTask:
    """Return the task that the user means by this id of Orbit or of Celery.

    The result has the task's id in Orbit and, for a Celery id, its history, whose newest task is meant. Orbit is only
    asked about an id that the receiver's tables do not know. Exits if the id names a blocked task, or is neither a
    known id of Celery nor has the form of Orbit's ids.
    """
    task_id = as_orbit_id(id_text)
    if task_id is not None and (await queries.view(task_id) or await quarantine.search(task_id, None)):
        return NamedTask(task_id)
    if (history := await fetch_celery_history(id_text)) is None:
        await _exit_if_blocked(settings, id_text, as_json=as_json)
    return resolve_task(id_text, history)


async def _exit_if_blocked(settings: Settings, id_text: str, *, as_json: bool) -> None:
    """If the id names a task that waits for others, such as a chord's callback, print its progress and exit with 1."""
    async with Lane(settings.dsn, name="receiver-queries") as lane:
        queue_id = settings.credentials.queue_id
        if (flow := await FlowReader(lane, queue_id).find(id_text)) is None:
            return
        rows = await Outbox(lane, queue_id).find_by_keys(flow.join.key or "")
    fields = next((outbox_fields(entry) for entry in rows if entry.queue_id == flow.join.queue_id), {})
    Printer(as_json).members(fields | {"reason": word(describe_progress(flow))})
    if await print_task_state(settings, id_text):
        raise SystemExit(EXIT_FAILURE)
    exit_not_found(settings, f"task {printable(id_text)}", is_known=True)


async def _find_outbox_entry(settings: Settings, key: str) -> OutboxEntry | None:
    """Return the outbox's row with this key, or None. A blocked row gets its progress as its `reason`.

    A sender may name Orbit's queue or leave it open, so one key can have a row of each kind. Then prefer a row that is
    not submitted. Rows of other queues are only used if there are no others.
    """
    async with Lane(settings.dsn, name="receiver-queries") as lane:
        outbox = Outbox(lane, settings.credentials.queue_id)
        rows = await outbox.find_by_keys(key)
        rows = await add_flow_progress(
            FlowReader(lane, settings.credentials.queue_id),
            await outbox.without_other_queues(rows) or rows,
            members=True,
        )
    return min(rows, key=lambda row: row.state == RowState.SUBMITTED, default=None)


async def _find_last_task_id(settings: Settings, queries: Queries, key: str, outbox_entry: OutboxEntry | None) -> str:
    """Return the id of the last task with this key that has a stored result, or an empty text."""
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            events = [summarize_event(event) for event in await find_events_by_key(queries, client, key)]
    except NoKeyIndex as error:  # the inbox is too large to search by key, and Orbit could not be asked
        if outbox_entry is None:
            raise
        print_stderr(f"manual retries are not shown: {error}")
        return outbox_entry.task_id or ""
    return event.task_id if (event := last_task_event(events)) else ""


async def _describe_outbox_task(outbox_entry: OutboxEntry) -> Members:
    fields = outbox_fields(outbox_entry)
    if task_id := outbox_entry.task_id:
        failure_message = "Orbit does not say how far the task is"
        if task := await try_orbit_request(lambda client, _: client.get_task(task_id), failure_message):
            fields["state_in_orbit"] = word(task.state.value)
    return fields


async def _report_failed_results(quarantine: Quarantine, task_id: str | None, key: str | None) -> list[FailedResult]:
    """Find the failed results of a task or a key, in the quarantine or else in Orbit. Print each on stderr."""
    failed = []
    # An operator may have discarded a result in Orbit, while its entry in the quarantine is still open.
    for entry in await apply_orbit_discards(await quarantine.search(task_id, key)):
        cause = f"{entry.reason}: {entry.detail}"
        if entry.state is QuarantineState.DISCARDED:
            cause += "; it was discarded"
        failed.append(FailedResult(entry.delivery_id, entry.task_id, entry.key, entry.handler, cause))
    if not failed:
        request = partial(find_failed_results, task_id=task_id, key=key)
        failure_message = "it is not known whether Orbit has a failed result of this task"
        failed = await try_orbit_request(request, failure_message) or []
    for result in failed:
        fields = {name: word(value) for name, value in result._asdict().items() if value}
        situation = "waits for the retry that its function has asked for," if result.waits_for_retry else "has failed"
        print_stderr(f"a result {situation} and is not stored: {line(fields, as_json=False)}")
    return failed
