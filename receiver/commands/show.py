"""`receiver show`: what the receiver has stored about a task or an event."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NoReturn

import click
import msgspec

from orbit.mysql.lane import Lane
from orbit.protocol.json.values import format_time
from orbit.sdk import OrbitClient
from orbit.sdk.task_ids import NamedTask, as_orbit_id
from orbit.terminal.celery import print_with_history, run_of
from orbit.terminal.lines import line, members, printable, shown, word
from orbit.terminal.printer import Printer
from receiver.commands.outbox import members_of as entry_members
from receiver.commands.reading import (
    EVENT_FIRST,
    ID_IN_TEXT,
    ask_orbit,
    damage,
    document,
    history_named,
    members_of,
    open_tables,
    task_in,
    with_discards,
)
from receiver.commands.run import FAILURE, fail, say, with_settings
from receiver.commands.tasks import say_state
from receiver.flows.reading import FlowReader
from receiver.observe.find import (
    FailedResult,
    NoKeyIndex,
    add_flow_progress,
    find_events_by_key,
    find_failed_results,
    summarize_event,
)
from receiver.observe.flow_problems import describe_progress
from receiver.records.body import BodyState, classify_body
from receiver.records.outbox.rows import Outbox
from receiver.records.outbox.states import RowState
from receiver.records.quarantine import QuarantineState
from receiver.settings import load_settings

if TYPE_CHECKING:
    from orbit.terminal.lines import Members
    from receiver.quarantine.rows import Quarantine
    from receiver.records.outbox.rows import OutboxEntry
    from receiver.records.queries import Queries
    from receiver.settings import Settings


@with_settings(load_settings)
async def show_task(
    settings: Settings, task_id: str | None, *, key: str | None, show_result: bool, as_json: bool
) -> None:
    """Print the view of a task, and what the quarantine and the outbox know of it."""
    if (task_id is None) == (key is None):
        raise click.UsageError("give either TASK_ID or --key")
    async with open_tables(settings) as (queries, rows):
        history = None
        if task_id is not None:
            task_id, history = await _named(settings, queries, rows, task_id, as_json=as_json)
        failed = await _failed(rows, task_id, key)
        wanted = task_id or ""
        sent = None
        if key is not None:
            sent = await _in_outbox(settings, key)
            wanted = await _last_task(settings, queries, key, sent)
        if (view := await queries.view(wanted)) is None:
            if sent is not None:
                Printer(as_json).members(await _story(sent))
            if history is not None:
                print_with_history(Printer(as_json), run_of(history.tasks[-1]), history)
            await say_state(settings, key or wanted)
            _missing(
                settings, f"task {task_id}" if key is None else f"key {key}", known=bool(failed or sent or history)
            )
        last = await queries.events([view.last_event_id])
    row = {
        "task_id": wanted,
        "state": view.state,
        "task_version": str(view.task_version),
        "last_event_id": view.last_event_id,
        "applied_events": str(view.applied_events),
        "created_at": format_time(view.created_at),
        "updated_at": format_time(view.updated_at),
    }
    found = {name: word(value) for name, value in row.items()}
    if last:
        told, names = members(summarize_event(last[0])), ("error_code", "key", "handler", "retry_of", "labels")
        found |= {name: told[name] for name in names if msgspec.json.decode(told[name])}
        found |= damage("event", last[0].event, is_object=True)
    if view.result is not None:
        found |= document("result", view.result)
    if failed := [one for one in failed if not one.waits_for_retry]:
        found |= {"failed_delivery_id": word(failed[0].delivery_id), "cause": word(failed[0].cause)}
    if sent is not None and sent.state != RowState.SUBMITTED:  # the result is that of an earlier task with the key
        say(f"the outbox has a task with this key that is not submitted: {line(entry_members(sent), as_json=False)}")
    print_with_history(Printer(as_json), shown(found, documents={"result"} if show_result else ()), history)
    await say_state(settings, wanted)


@with_settings(load_settings)
async def show_event(settings: Settings, event_id: str, *, show_result: bool, as_json: bool) -> None:
    """Print a stored event, and whether it is intact."""
    async with open_tables(settings) as (queries, _):
        if (stored := await queries.event(event_id)) is None:
            _missing(settings, f"event {event_id}")
    body = classify_body(stored.event, stored.sha256)
    found = members_of(stored) | {"sha256": word(stored.sha256)}
    if ID_IN_TEXT in found:
        say("the row and its text have different ids; see event_foreign in docs/reference/stored-events.md")
    intact = body is not BodyState.CHANGED and ID_IN_TEXT not in found
    said = {"intact": intact} | ({"pruned": True} if body is BodyState.PRUNED else {})
    found |= {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in said.items()}
    Printer(as_json).members(shown(found, first=EVENT_FIRST, documents={"result"} if show_result else ()))


async def _named(settings: Settings, queries: Queries, rows: Quarantine, typed: str, *, as_json: bool) -> NamedTask:
    """Only ask Orbit for an id that the receiver's tables do not know. Exit if it names a blocked task."""
    task_id = as_orbit_id(typed)
    if task_id is not None and (await queries.view(task_id) or await rows.search(task_id, None)):
        return NamedTask(task_id)
    if (history := await history_named(typed)) is None:
        await _exit_if_flow(settings, typed, as_json=as_json)
    return task_in(typed, history)


async def _exit_if_flow(settings: Settings, typed: str, *, as_json: bool) -> None:
    async with Lane(settings.dsn, name="receiver-queries") as lane:
        queue_id = settings.credentials.queue_id
        if (flow := await FlowReader(lane, queue_id).find(typed)) is None:
            return
        rows = await Outbox(lane, queue_id).find_by_keys(flow.join.key or "")
    row = next((entry_members(one) for one in rows if one.queue_id == flow.join.queue_id), {})
    Printer(as_json).members(row | {"reason": word(describe_progress(flow))})
    await say_state(settings, typed)
    _missing(settings, f"task {printable(typed)}", known=True)


async def _in_outbox(settings: Settings, key: str) -> OutboxEntry | None:
    """Return the outbox's row with this key, or None.

    A key can have two rows, one with a queue and one without. Then prefer a row that is not submitted.
    """
    async with Lane(settings.dsn, name="receiver-queries") as lane:
        outbox = Outbox(lane, settings.credentials.queue_id)
        rows = await outbox.find_by_keys(key)
        rows = await add_flow_progress(
            FlowReader(lane, settings.credentials.queue_id),
            await outbox.without_other_queues(rows) or rows,
            members=True,
        )
    return min(rows, key=lambda one: one.state == RowState.SUBMITTED, default=None)


async def _last_task(settings: Settings, queries: Queries, key: str, sent: OutboxEntry | None) -> str:
    """Return the id of the last task with this key that has a stored result, or an empty text."""
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            events = [summarize_event(one) for one in await find_events_by_key(queries, client, key)]
    except NoKeyIndex as error:
        if sent is None:
            raise
        say(f"manual retries are not shown: {error}")
        return sent.task_id or ""
    # A task that was retried can be resolved later, so the last event need not be that of the last retry.
    retried = {one.retry_of for one in events}
    return next((one.task_id for one in reversed(events) if one.task_id not in retried), "")


async def _story(sent: OutboxEntry) -> Members:
    """Return the row of the outbox, and for a submitted task its state in Orbit."""
    found = entry_members(sent)
    if (task_id := sent.task_id) and (
        task := await ask_orbit(lambda client, _: client.get_task(task_id), "Orbit does not say how far the task is")
    ):
        found["state_in_orbit"] = word(task.state.value)
    return found


async def _failed(rows: Quarantine, task_id: str | None, key: str | None) -> list[FailedResult]:
    """Find the failed results of a task or a key, in the quarantine or else in Orbit. Print each on stderr."""
    failed = []
    for one in await with_discards(await rows.search(task_id, key)):
        cause = f"{one.reason}: {one.detail}" + ("; it was discarded" if one.state is QuarantineState.DISCARDED else "")
        failed.append(FailedResult(one.delivery_id, one.task_id, one.key, one.handler, cause))
    asking = partial(find_failed_results, task_id=task_id, key=key)
    failed = failed or await ask_orbit(asking, "it is not known whether Orbit has a failed result of this task") or []
    for result in failed:
        names = {name: word(value) for name, value in result._asdict().items() if value}
        fate = "waits for the retry that its function has asked for," if result.waits_for_retry else "has failed"
        say(f"a result {fate} and is not stored: {line(names, as_json=False)}")
    return failed


def _missing(settings: Settings, what: str, *, known: bool = False) -> NoReturn:
    has = "has stored no result of" if known else "has nothing about"
    fail(f"{settings.consumer_name} {has} {what} of queue {settings.credentials.queue_id}", FAILURE)
