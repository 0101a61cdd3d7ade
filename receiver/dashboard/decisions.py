"""The views behind the dashboard's buttons: change tasks, pause or resume a queue, and run a schedule now.

Each view first shows a confirmation page, and only acts when that page's form is posted back with `confirmed`.
What has changed since that page is left alone; see `consent`.
It logs the operator's name before it acts, because a request that is cut short may not learn what it has changed.

A bulk change takes a series of requests, each of about two seconds. The form's hidden fields carry the progress, so any
web process can continue it, and nothing is left behind if the operator leaves. It only affects tasks that already had
their state when the confirmation page was shown. So a retry that fails meanwhile is not retried again.

Cursors say where a list continues: None is its start, and an empty mapping its end.

The forms of `change_tasks` have these fields, besides the conditions:

    do                  the action: retry, resolve, start or cancel
    <ref>               the `Task.ref` of each ticked task
    all                 instead of refs, asks for a bulk change of all tasks that meet the conditions
    first, last         the range of time of a bulk change, which the confirmation page fixes
    total               the number of tasks on the confirmation page, if it could count them all
    back, of            the page to return to
    confirmed           says that the operator has confirmed the action
    seals, subjects     what the page has described
    late                the refs of the tasks for which it has warned of a late report of success
    resent, unchecked   say that the page has warned of a resent message, or of messages that could not be searched
    pruned              says that it has warned of a result that the handler has probably had
    results             says that the action only concerns results, and not the tasks that have returned them
    outcome, value      for resolve, the declared outcome and its value, with a `note`
    from                the cursors at which a bulk change continues
    changed, stopping   how many tasks it has affected so far
    reasons             why the first few others were refused, by their refs
    before              how many of them were affected before the list last began again
"""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import replace
from http import HTTPStatus
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.errors import DatabaseError
from orbit.page.site import Content
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time, new_id, parse_id
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import Page, plain
from orbit.sdk import OrbitError, Resolution
from receiver.core.explanations import explain_error
from receiver.dashboard.changes import RETRIED_ALREADY, Changes, Decision, apply_decision
from receiver.dashboard.consent import (
    BODY,
    MAX_SEALED,
    RESULT,
    TASK,
    Consent,
    seal,
    seal_subjects,
    seal_tasks,
    subject_of,
)
from receiver.dashboard.fields import (
    format_cursors,
    link,
    parse_choice,
    parse_count,
    parse_cursors,
    parse_filter,
    parse_reasons,
    parse_text,
    pick_conditions,
)
from receiver.dashboard.pruned import find_probably_handled
from receiver.dashboard.request import Unavailable
from receiver.dashboard.resends import ResendCheck
from receiver.tracking.history import find_repaired, find_task, has_succeeded_late, is_ref, key_of
from receiver.tracking.lists import read_page
from receiver.tracking.reader import DELIVERY_PREFIX, KEY_PREFIX
from receiver.tracking.state import Action, DisplayState, Location

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from receiver.dashboard.request import PageRequest
    from receiver.tracking.lists import TaskFilter
    from receiver.tracking.reader import Task, TaskReader

REQUEST_BUDGET_S: Final = 2.0
"""No further tasks are counted or changed after this time, so that a request ends before any web server's limit."""
BATCH_SIZE: Final = 50
MAX_TASKS_SHOWN: Final = 20
COUNT_FIELDS: Final = ("changed", "stopping")
"""The fields that count the affected tasks. A running task is only asked to stop, so it is counted apart."""

_CHANGED: Final = "It has changed since you were asked."
_FINISHED_LATE: Final = "Its worker has reported a success, so a retry would do the work again."
_PROBABLY_HANDLED: Final = "Results of its time were pruned, so your handler has probably had it."
_RESENT: Final = "Its message has come again, so another task may have done the work."

_log: Final = get_logger(__name__)


async def change_tasks(reader: TaskReader, request: PageRequest) -> Content | Page:
    """Show the confirmation page, or with `confirmed`, apply the action in the field `do`.

    The tasks are those whose refs are names of fields (ticked checkboxes), or with `all`, those that match a filter.
    """
    fields = request.fields
    if (action := parse_choice(fields, "do", Action)) is None:
        raise InvalidValue("do", "must name an action")
    refs = [name for name in fields if is_ref(name)][:FOUND_MAX]
    if not refs and "all" not in fields:
        raise InvalidValue("The selection", "is empty; tick the tasks that you mean")
    if not refs and not any(map(fields.get, ("state", "flows", "cause"))):
        raise InvalidValue("The list", "must have a state")
    if not (request.is_post and "confirmed" in fields):
        return await _confirmation_page(reader, action, refs, fields)
    try:
        decision = _parse_decision(fields, action)
    except InvalidValue as error:
        return await _confirmation_page(reader, action, refs, fields, form_error=str(error))
    if not refs:
        return await _continue_bulk_change(reader, request, decision)
    tasks = await reader.tasks_by_refs(refs)
    changes = await _apply_and_record(reader, request, decision, tasks)
    if len(changes.changed) == len(refs):
        return _redirect_when_done(fields, action, _count(changes), len(refs), refs)
    # A task that has left the outbox has another ref now.
    changed = {ref for task in changes.changed for ref in (task.ref, f"{KEY_PREFIX}{key_of(task.facts)}")}
    runs = {task.ref: task.facts.run for task in tasks if task.status.place is Location.ORBIT}
    retried = {ref: RETRIED_ALREADY for ref, run in runs.items() if run and run.task.retried}
    reasons = {ref: (retried | changes.refusals).get(ref, _CHANGED) for ref in refs if ref not in changed}
    return await _left_alone_page(reader, fields, reasons, len(changes.changed), _back_link(fields, refs))


async def _left_alone_page(
    reader: TaskReader, fields: Mapping[str, str], reasons: Mapping[str, str], changed: int, back: str
) -> Content:
    """Give the `reasons` why tasks were not changed, and show how each is now. A retried one is shown by its retry."""
    rows: list[tuple[Task | None, str]] = []
    for ref, reason in islice(reasons.items(), MAX_TASKS_SHOWN):
        task = await find_task(reader, ref) or await find_repaired(reader, ref)
        if task is None:
            rows.append((None, f"{ref.partition(':')[2]} is no longer kept."))
        elif ("results" in fields or ref.startswith(DELIVERY_PREFIX)) and task.status.place is not Location.RESULT:
            rows.append((task, "Its result no longer waits for a person."))
        else:
            rows.append((task, reason))
    values = {
        "action": fields["do"],
        "changed": changed,
        "left_alone": max(len(reasons), parse_count(fields, "total") - changed),
        "is_exact": "total" in fields,
        "noun": "result" if "results" in fields else "task",
        "rows": rows,
        "back": back,
    }
    return Content("left_alone.html", values, HTTPStatus.OK if changed else HTTPStatus.CONFLICT)


async def _confirmation_page(
    reader: TaskReader, action: Action, refs: Sequence[str], fields: Mapping[str, str], form_error: str = ""
) -> Content:
    """Show which tasks the action would change, and what effects they may have had, with a form to confirm it."""
    conditions, resends = pick_conditions(fields), ResendCheck(reader, action)
    selection: dict[str, str] = {}
    if refs:
        selected, is_complete = await reader.tasks_by_refs(refs), True
        await resends.check(selected)
    else:
        task_filter = parse_filter(fields, reader.now)
        task_filter = replace(task_filter, until=min(task_filter.until or reader.now, reader.now))
        selected, is_complete = await _collect_tasks(reader, task_filter, resends)
        # Absolute times, so that the filter selects the same tasks however long the change takes.
        times = {
            "first": task_filter.since and format_time(task_filter.since),
            "last": format_time(task_filter.until or reader.now),
        }
        selection = {"all": "on", **{name: at for name, at in times.items() if at}}
    # A task whose message has come again can only be retried by itself.
    excluded = set() if len(refs) == 1 else resends.refs
    # So can a result that the handler has probably had.
    pruned = await find_probably_handled(reader, action, [task for task in selected if task.ref not in excluded])
    too_old = set() if len(refs) == 1 else pruned
    doubtful = excluded | too_old
    tasks = [task for task in selected if action in task.status.actions and task.ref not in doubtful]
    if refs:
        selection = {task.ref: "on" for task in tasks}
    shown = sorted(tasks, key=lambda task: task.status.effect is None)[:MAX_TASKS_SHOWN]
    finished_late = [task for task in shown if action is Action.RETRY and await has_succeeded_late(reader, task)]
    subjects = Counter(map(subject_of, tasks))
    if not (subjects or is_complete):  # none was found in time
        subjects[RESULT if fields.get("place") == Location.RESULT else TASK] = 0
    # The page of a task that waits for other tasks also has buttons for those others. `of` then names the waiting task,
    # so that the operator returns to its page.
    hidden_fields = {
        **conditions,
        **selection,
        **(seal_tasks(tasks) if is_complete else seal_subjects(subjects)),
        "late": " ".join(task.ref for task in finished_late),
        "do": action,
        "back": fields.get("back", ""),
        "of": fields.get("of", ""),
        "resent": "on" if resends.refs - excluded else "",
        "pruned": "on" if pruned - too_old else "",
        "unchecked": "on" if resends.gaps else "",
        "results": "on" if subjects.keys() == {RESULT} else "",
    }
    if is_complete:
        hidden_fields["total"] = str(len(tasks))
    values = {
        "action": action,
        "form_error": form_error,
        "count": len(tasks),
        "is_complete": is_complete,
        # The tasks that were not found, or whose state does not allow the action.
        "left_out": max(len(refs), len(selected)) - len(tasks) - len(doubtful),
        "pruned_count": len(too_old),
        "resent_count": len(excluded),
        "resent_tasks": [task for task in selected if task.ref in excluded][:MAX_TASKS_SHOWN],
        "gaps": sorted(resends.gaps),
        # For a task whose result is not stored, the action applies to that result, so the page explains it differently.
        "result_count": subjects[RESULT],
        "has_results": RESULT in subjects,
        "has_bodies": BODY in subjects,
        "has_others": TASK in subjects,
        "effects": Counter(task.status.effect for task in tasks if task.status.effect),
        "tasks": shown,
        "finished_late": finished_late,
        "conditions": {} if refs else conditions,
        "hidden_fields": hidden_fields,
        "back": _back_link(fields, refs),
    }
    return Content("confirm.html", values, HTTPStatus.BAD_REQUEST if form_error else HTTPStatus.OK)


async def _collect_tasks(reader: TaskReader, task_filter: TaskFilter, resends: ResendCheck) -> tuple[list[Task], bool]:
    """Return the tasks that are found in time, and whether these are all."""
    deadline, tasks, cursors = time.monotonic() + REQUEST_BUDGET_S, [], None
    while cursors is None or (cursors and time.monotonic() < deadline and len(tasks) + FOUND_MAX <= MAX_SEALED):
        page = await read_page(reader, task_filter, FOUND_MAX, cursors, within_s=deadline - time.monotonic())
        await resends.check(page.tasks)
        tasks += page.tasks
        cursors = page.next
    return list({task.ref: task for task in tasks}.values()), not cursors


def _parse_decision(fields: Mapping[str, str], action: Action) -> Decision:
    """Return the action with its arguments. The JSON `null` counts as no value. Raises InvalidValue."""
    if action is not Action.RESOLVE:
        return Decision(action)
    outcomes = {resolution.value.lower(): resolution for resolution in Resolution}
    if (outcome := outcomes.get(fields.get("outcome", ""))) is None:
        raise InvalidValue("The outcome", "must be chosen")
    value = fields.get("value", "").strip() if outcome is Resolution.SUCCEEDED else ""
    try:
        is_none = not value or strict.parse(value.encode(), max_bytes=len(value.encode())) is None
    except InvalidJSON:
        raise InvalidValue("The value", 'must be JSON, such as 17, or "sent" with its quotation marks') from None
    return Decision(action, outcome, parse_text(fields, "note").strip(), "" if is_none else value)


async def _continue_bulk_change(reader: TaskReader, request: PageRequest, decision: Decision) -> Content | Page:
    """Change batches of tasks until the request's time is used up. Then show the progress, or redirect when done.

    The progress page posts its form again by itself, which calls this for the next batches. After an error of Orbit or
    the database, it shows the `interruption` instead, and waits for the operator. The cursors have not moved then, so
    the next request begins with the batch that has failed.
    """
    fields = request.fields
    if not fields.get("last"):
        raise InvalidValue("The form", "must be that of the question before")
    task_filter = parse_filter({**fields, "since": fields.get("first", ""), "until": fields["last"]}, reader.now)
    cursors, counts = parse_cursors(fields), Counter({name: parse_count(fields, name) for name in COUNT_FIELDS})
    before, reasons = parse_count(fields, "before"), parse_reasons(fields)
    # Results that are being tried move between the sources of a list, and so can slip past its cursors. A cancelled one
    # leaves the list, so that can be read again until it has nothing to cancel.
    repeats = decision.action is Action.CANCEL and task_filter.place is Location.RESULT
    deadline, interruption = time.monotonic() + REQUEST_BUDGET_S, None
    try:
        while True:
            page = await read_page(reader, task_filter, BATCH_SIZE, cursors)
            changes = await _apply_and_record(reader, request, decision, page.tasks)
            counts += _count(changes)
            reasons = dict(islice((reasons | changes.refusals).items(), MAX_TASKS_SHOWN))
            cursors = page.next
            if not cursors and repeats and counts.total() > before:
                cursors, before = None, counts.total()
            elif not cursors and reasons:
                return await _left_alone_page(reader, fields, reasons, counts.total(), _back_link(fields, []))
            elif not cursors:
                return _redirect_when_done(fields, decision.action, counts, parse_count(fields, "total"), [])
            if time.monotonic() >= deadline:
                break
    except (OrbitError, DatabaseError) as error:
        interruption = explain_error(error)
    progress = {
        "from": format_cursors(cursors) if cursors else "",
        "before": str(before),
        "reasons": msgspec.json.encode(reasons).decode() if reasons else "",
        **{name: str(counts[name]) for name in COUNT_FIELDS},
    }
    values = {
        "action": decision.action,
        "changed": counts.total(),
        "total": parse_count(fields, "total"),
        "interruption": interruption,
        "hidden_fields": {name: value for name, value in {**fields, **progress}.items() if name != request.csrf[0]},
        "back": _back_link(fields, []),
    }
    return Content("progress.html", values)


async def _apply_and_record(
    reader: TaskReader, request: PageRequest, decision: Decision, tasks: Sequence[Task]
) -> Changes:
    """Apply the decision to those of the tasks that the operator has confirmed it for.

    The changes are also logged here, because Orbit's audit log only has those that were made in Orbit.
    """
    consent, action = Consent.of(request.fields), decision.action.value
    tasks = [task for task in tasks if decision.action in task.status.actions and consent.covers(task)]
    changes = Changes(refusals=await _find_unwarned(reader, decision.action, tasks, request.fields))
    if tasks := [task for task in tasks if task.ref not in changes.refusals]:
        _log_request(request, action, ids=_join_ids(tasks))
    try:
        await apply_decision(reader, decision, tasks, changes)
    finally:
        if changed := changes.changed:
            request.change_log.append(f"{action}: {', '.join(f'{task.name} {task.id}' for task in changed)}")
            _log.info("tasks changed by a person", action=action, by=request.user, ids=_join_ids(changed))
    return changes


def _count(changes: Changes) -> Counter[str]:
    """Return the number of changed tasks for each of COUNT_FIELDS."""
    return Counter("stopping" if task.status.state is DisplayState.RUNNING else "changed" for task in changes.changed)


def _log_request(request: PageRequest, action: str, **target: str) -> None:
    _log.info("change requested by a person", action=action, by=request.user, **target)


def _join_ids(tasks: Sequence[Task]) -> str:
    """Return one string, because the logger would replace a list with the name of its type."""
    return " ".join(task.id for task in tasks)


async def _find_unwarned(
    reader: TaskReader, action: Action, tasks: Sequence[Task], fields: Mapping[str, str]
) -> dict[str, str]:
    """Return why a retry would repeat work, by the refs of the tasks for which the page has not warned of that.

    Raises Unavailable if resent messages can no longer be searched.
    """
    if action is not Action.RETRY:
        return {}
    resends = ResendCheck(reader, action)
    if "resent" not in fields:
        await resends.check(tasks)
    if resends.gaps and "unchecked" not in fields:
        raise Unavailable(f"The retry has stopped, because {'; '.join(sorted(resends.gaps))}.")
    warned = fields.get("late", "").split()
    late = [task.ref for task in tasks if task.ref not in warned and await has_succeeded_late(reader, task)]
    pruned = set() if "pruned" in fields else await find_probably_handled(reader, action, tasks)
    return (
        dict.fromkeys(resends.refs, _RESENT)
        | dict.fromkeys(late, _FINISHED_LATE)
        | dict.fromkeys(pruned, _PROBABLY_HANDLED)
    )


def _back_link(fields: Mapping[str, str], refs: Sequence[str], **extra_fields: object) -> str:
    """Return the link to the page that had the button.

    The field `back` is a page's name and not a URL, so that a crafted link cannot redirect an operator elsewhere.
    """
    if fields.get("back") == "overview":
        return link("", extra_fields)
    if fields.get("back") == "task" and refs:
        return link("task", extra_fields, id=fields.get("of") or refs[0])
    return link("list", pick_conditions(fields), extra_fields)


def _redirect_when_done(
    fields: Mapping[str, str], action: Action, counts: Counter[str], expected_count: int, refs: Sequence[str]
) -> Page:
    """Go back, and report the counts. `expected_count` is the number on the confirmation page, or 0 if it had none."""
    skipped = max(0, expected_count - counts.total())
    return see_other(_back_link(fields, refs, done=action, **counts, skipped=skipped, results=fields.get("results")))


async def change_queue(reader: TaskReader, request: PageRequest) -> Content | Page:
    """Pause or resume the queue `name`."""
    name, is_pause = parse_text(request.fields, "name"), request.fields.get("do") == "pause"
    if name not in reader.queues.names:
        raise InvalidValue("The queue", "is not known to any worker")
    is_paused = name in reader.queues.paused
    queue_seal = seal(name, is_paused)
    if not (request.is_post and "confirmed" in request.fields):
        # A worker that does not describe itself does not obey the pause of a single queue.
        unnamed = [worker for worker in reader.queues.workers if not worker.name]
        values = {"name": name, "pauses": is_pause, "unnamed_workers": len(unnamed), "seal": queue_seal}
        return Content("pause.html", values)
    if request.fields.get("seals") != queue_seal:
        return _nothing_changed(f"The queue {name} was {'paused' if is_paused else 'resumed'} since you were asked.")
    change = reader.client.pause_queue if is_pause else reader.client.resume_queue
    action = "pause" if is_pause else "resume"
    _log_request(request, action, queue=name)
    await change(reader.settings.credentials.queue_id, queue_name=name)
    request.change_log.append(f"{action} the queue {name}")
    return see_other(link("", done=action))


async def run_schedule(reader: TaskReader, request: PageRequest) -> Content | Page:
    """Run the schedule `name` now. Each confirmation page has an idempotency key, so it sends one task at most."""
    name = parse_text(request.fields, "name")
    schedule = await reader.client.get_schedule(name)
    schedule_seal = seal(name, schedule.task)
    if not (request.is_post and "confirmed" in request.fields):
        return Content("run.html", {"schedule": schedule, "key": new_id(), "seal": schedule_seal})
    if request.fields.get("seals") != schedule_seal:
        return _nothing_changed(f"The schedule {name} has got another task since you were asked.")
    key = parse_id(request.fields.get("key"), "key")
    _log_request(request, "run", schedule=name)
    accepted = await reader.client.run_schedule(f"run-now-{key}", name)
    if accepted.created:
        request.change_log.append(f"run the schedule {name}")
    return see_other(link("task", id=accepted.task.task_id, done="run"))


def _nothing_changed(reason: str) -> Content:
    return Content("message.html", {"title": "Nothing was changed", "text": reason}, HTTPStatus.CONFLICT)


def see_other(location: str) -> Page:
    """Return a redirection to a relative link."""
    return plain(HTTPStatus.SEE_OTHER, {"Location": location})
