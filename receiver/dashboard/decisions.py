"""What a button leads to: first a question, and then the change.

A change of many tasks takes one request after another, each of about two seconds. The form carries how far it has come,
so any web process can go on with it, and nothing is left behind if the person leaves. It only concerns tasks that had
their state when the question was asked. So a retry that fails meanwhile is not retried again.
"""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.page.site import Content
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time, new_id, parse_id
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import Page, plain
from orbit.sdk import OrbitError, Resolution
from receiver.dashboard.changes import Decision, carry_out
from receiver.dashboard.fields import (
    choice_in,
    conditions_in,
    count_in,
    field_of,
    filter_in,
    link,
    positions_in,
    text_in,
)
from receiver.explanations import explain_error
from receiver.observe.tasks.history import is_ref
from receiver.observe.tasks.lists import page_of
from receiver.observe.tasks.state import Action, Place, State

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from receiver.dashboard.visit import Visit
    from receiver.observe.tasks.lists import Filter
    from receiver.observe.tasks.reader import Reader, Task

STEP_S: Final = 2.0
"""No further tasks are counted or changed after this time, so that a request ends before any web server's limit."""
BATCH: Final = 50
SHOWN: Final = 20
COUNTS: Final = ("changed", "stopping")
"""A running task is only asked to stop, so it is counted apart."""

_log: Final = get_logger(__name__)


async def change_tasks(reader: Reader, visit: Visit) -> Content | Page:
    """Ask, or with `confirmed` act. The tasks are those that the fields name, or with `all` those of a list."""
    fields = visit.fields
    if (action := choice_in(fields, "do", Action)) is None:
        raise InvalidValue("do", "must name an action")
    refs = [name for name in fields if is_ref(name)][:FOUND_MAX]
    if not refs and "all" not in fields:
        raise InvalidValue("The selection", "is empty; tick the tasks that you mean")
    if not (visit.is_post and "confirmed" in fields):
        return await _ask(reader, action, refs, fields)
    try:
        decision = _decision_in(fields, action)
    except InvalidValue as error:
        return await _ask(reader, action, refs, fields, mistake=str(error))
    if not refs:
        return await _go_on(reader, visit, decision)
    tasks = [one for one in await reader.by_refs(refs) if _is_as_asked(one, fields)]
    counts = await _change(reader, visit, decision, tasks)
    return _done(fields, action, counts, len(refs), refs)


def _is_as_asked(task: Task, fields: Mapping[str, str]) -> bool:
    """The question has marked the tasks that were running. What it has said of another is not true once that runs."""
    return task.status.state is not State.RUNNING or fields.get(task.ref) == State.RUNNING


async def _ask(
    reader: Reader, action: Action, refs: Sequence[str], fields: Mapping[str, str], mistake: str = ""
) -> Content:
    conditions = conditions_in(fields)
    if refs:
        found, is_complete = await reader.by_refs(refs), True
        carried = {one.ref: one.status.state.value for one in found if action in one.status.actions}
    else:
        wanted = filter_in(fields, reader.now)
        wanted = replace(wanted, until=min(wanted.until or reader.now, reader.now))
        found, is_complete = await _count(reader, wanted)
        # As times, so that the list means the same tasks however long the change takes.
        times = {"first": wanted.since and format_time(wanted.since), "last": format_time(wanted.until or reader.now)}
        carried = {"all": "on", **{name: at for name, at in times.items() if at}}
    tasks = [one for one in found if action in one.status.actions]
    values = {
        "action": action,
        "mistake": mistake,
        "count": len(tasks),
        "is_complete": is_complete,
        "left_out": max(len(refs), len(found)) - len(tasks),
        "has_results": any(one.status.place is Place.RESULT for one in tasks),
        "has_others": any(one.status.place is not Place.RESULT for one in tasks),
        "effects": Counter(one.status.effect for one in tasks if one.status.effect),
        "tasks": sorted(tasks, key=lambda one: one.status.effect is None)[:SHOWN],
        "conditions": {} if refs else conditions,
        "carried": {**conditions, **carried, "do": action, "back": fields.get("back", ""), "of": fields.get("of", "")}
        | ({"total": str(len(tasks))} if is_complete else {}),
        "back": _back(fields, refs),
    }
    return Content("confirm.html", values, HTTPStatus.BAD_REQUEST if mistake else HTTPStatus.OK)


async def _count(reader: Reader, wanted: Filter) -> tuple[list[Task], bool]:
    """Return the tasks that are found in time, and whether these are all."""
    stop, tasks, positions = time.monotonic() + STEP_S, [], None
    while positions is None or (positions and time.monotonic() < stop):
        page = await page_of(reader, wanted, FOUND_MAX, positions, within_s=stop - time.monotonic())
        tasks += page.tasks
        positions = page.next
    return tasks, not positions


def _decision_in(fields: Mapping[str, str], action: Action) -> Decision:
    if action is not Action.RESOLVE:
        return Decision(action)
    outcomes = {one.value.lower(): one for one in Resolution}
    if (outcome := outcomes.get(fields.get("outcome", ""))) is None:
        raise InvalidValue("The outcome", "must be chosen")
    value = fields.get("value", "").strip() if outcome is Resolution.SUCCEEDED else ""
    try:
        is_none = not value or strict.parse(value.encode(), max_bytes=len(value.encode())) is None
    except InvalidJSON:
        raise InvalidValue("The value", 'must be JSON, such as 17, or "sent" with its quotation marks') from None
    return Decision(action, outcome, text_in(fields, "note").strip(), "" if is_none else value)


async def _go_on(reader: Reader, visit: Visit, decision: Decision) -> Content | Page:
    fields = visit.fields
    if not fields.get("last"):
        raise InvalidValue("The form", "must be that of the question before")
    wanted = filter_in({**fields, "since": fields.get("first", ""), "until": fields["last"]}, reader.now)
    positions, counts = positions_in(fields), Counter({name: count_in(fields, name) for name in COUNTS})
    stop, trouble = time.monotonic() + STEP_S, None
    try:
        while True:
            page = await page_of(reader, wanted, BATCH, positions)
            counts += await _change(reader, visit, decision, page.tasks)
            positions = page.next
            if not positions or time.monotonic() >= stop:
                break
    except (OrbitError, DatabaseError) as error:
        trouble = explain_error(error)
    if positions is not None and not positions:
        return _done(fields, decision.action, counts, count_in(fields, "total"), [])
    progress = {"from": field_of(positions) if positions else "", **{name: str(counts[name]) for name in COUNTS}}
    values = {
        "action": decision.action,
        "changed": counts.total(),
        "total": count_in(fields, "total"),
        "trouble": trouble,
        "carried": {name: value for name, value in {**fields, **progress}.items() if name != visit.csrf[0]},
        "back": _back(fields, []),
    }
    return Content("progress.html", values)


async def _change(reader: Reader, visit: Visit, decision: Decision, tasks: Sequence[Task]) -> Counter[str]:
    """Return the `COUNTS`. The tasks are also recorded here, because Orbit's audit only has its own changes."""
    changed: list[Task] = []
    try:
        await carry_out(reader, decision, tasks, changed)
    finally:
        if changed:
            action = decision.action.value
            visit.record.append(f"{action}: {', '.join(f'{one.name} {one.id}' for one in changed)}")
            ids = " ".join(task.id for task in changed)  # the log would only name the type of a list
            _log.info("tasks changed by a person", action=action, by=visit.user, ids=ids)
    return Counter("stopping" if one.status.state is State.RUNNING else "changed" for one in changed)


def _back(fields: Mapping[str, str], refs: Sequence[str], **more: object) -> str:
    """Return the page with the button. It is only named, so that no link can lead a person elsewhere."""
    if fields.get("back") == "overview":
        return link("", more)
    if fields.get("back") == "task" and refs:
        return link("task", more, id=fields.get("of") or refs[0])
    return link("list", conditions_in(fields), more)


def _done(fields: Mapping[str, str], action: Action, counts: Counter[str], asked: int, refs: Sequence[str]) -> Page:
    """`asked` is the number that the question has named, or 0."""
    return see_other(_back(fields, refs, done=action, **counts, skipped=max(0, asked - counts.total())))


async def change_queue(reader: Reader, visit: Visit) -> Content | Page:
    """Pause or resume the queue `name`."""
    name, pauses = text_in(visit.fields, "name"), visit.fields.get("do") == "pause"
    if name not in reader.queues.names:
        raise InvalidValue("The queue", "is not known to any worker")
    if not (visit.is_post and "confirmed" in visit.fields):
        old = [one for one in reader.queues.workers if not one.name]
        return Content("pause.html", {"name": name, "pauses": pauses, "old_workers": len(old)})
    change = reader.client.pause_queue if pauses else reader.client.resume_queue
    await change(reader.settings.credentials.queue_id, queue_name=name)
    visit.record.append(f"{'pause' if pauses else 'resume'} the queue {name}")
    return see_other(link("", done="pause" if pauses else "resume"))


async def run_schedule(reader: Reader, visit: Visit) -> Content | Page:
    """Run the schedule `name` now. The question has a key, so each question leads to one task at most."""
    name = text_in(visit.fields, "name")
    if not (visit.is_post and "confirmed" in visit.fields):
        return Content("run.html", {"schedule": await reader.client.get_schedule(name), "key": new_id()})
    accepted = await reader.client.run_schedule(f"run-now-{parse_id(visit.fields.get('key'), 'key')}", name)
    if accepted.created:
        visit.record.append(f"run the schedule {name}")
    return see_other(link("task", id=accepted.task.task_id, done="run"))


def see_other(location: str) -> Page:
    """Return a redirection to a relative link."""
    return plain(HTTPStatus.SEE_OTHER, {"Location": location})
