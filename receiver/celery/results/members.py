"""Tell a Celery chord that one of its members has succeeded or failed.

A report is added to a collector, and the chord's join counts it when that outcome commits.

Besides its own run, any process can complete a member with `mark_as_done`. A member can also be a step that will never
be reached.

In a member's request, `group` is the id of the chord's header, and `chord` is the callback.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from celery.app.task import Context

from receiver.celery.apps import celery_apps
from receiver.celery.messages import large
from receiver.celery.results import packing
from receiver.celery.sending import collecting, own_connection, writing
from receiver.celery.sending.collecting import OutcomeCollector
from receiver.flows.outcome import MemberReport
from receiver.flows.records.results.rows import stored_id

_CHORD_OPTIONS: Final = ("chord", "group_id", "group_index")


@contextmanager
def collector_for(celery: Any, request: Any) -> Iterator[OutcomeCollector]:
    """Yield the collector to which the report of this member is added. Raises kombu's OperationalError.

    That is the running task's collector if the report is part of its outcome, and nothing is written here.

    Otherwise, as when a web process calls `mark_as_done`, the member's state has been committed at once, and its report
    must follow. But only the transaction that stores a task's result counts members. So this yields a new collector,
    and after the block sends a carrier with what was collected.
    """
    current = collecting.current_collector()
    if current is not None and (current.has_ended or current.secondhand or current.celery_id == request.id):
        yield current
        return
    collector = OutcomeCollector(task_id="", celery_id=request.id, secondhand=True)
    yield collector
    if celery in celery_apps():  # these use our transport; with another one, Celery polls its chords
        headers = {"task": getattr(request, "task", None) or "celery.chord", "id": request.id}
        outcome, transactions = packing.pack(collector, headers, packing.AVAILABLE_BYTES)
        for writes in transactions:
            own_connection.commit(None, large.with_delayed_pruning(writes))
        own_connection.commit(*writing.build_rows(packing.make_carrier_task(outcome, headers)))


def report_member(collector: OutcomeCollector, request: Any, *, succeeded: bool) -> None:
    """Add a member's report. A join counts each member once, however often it reports."""
    secondhand = collector.secondhand or request.id != collector.celery_id
    position = getattr(request, "group_index", None)
    collector.members.append(
        MemberReport(stored_id(request.group), stored_id(request.id), succeeded, position, secondhand)
    )


def fail_unreached_steps(celery: Any, signatures: Iterable[Mapping[str, Any]] | None) -> None:
    """Count these steps, which will not be sent, as failed in the chords that wait for them.

    Celery only does so for some. It skips a step whose id is already revoked or has failed, the tasks of a group, and
    the callback of a failed chord. With Redis, their chords wait for ever.
    """
    for signature in signatures or ():
        for request in requests_for_last_tasks(signature):
            if request.chord and request.group:
                with collector_for(celery, request) as collector:
                    report_member(collector, request, succeeded=False)


def requests_for_last_tasks(
    signature: Mapping[str, Any], outer_options: Mapping[str, Any] | None = None
) -> Iterator[Any]:
    """Yield a Celery request for each task with which a frozen signature ends.

    `outer_options` are those of the canvas around it, which can make it a member of a chord.
    """
    own_options = signature.get("options") or {}
    options = {
        **(outer_options or {}),
        **{name: own_options[name] for name in _CHORD_OPTIONS if own_options.get(name) is not None},
    }
    match signature.get("subtask_type"):
        case "chain":
            last_steps = list(signature["kwargs"]["tasks"])[-1:]
        case "group":
            last_steps = list(signature["kwargs"]["tasks"])
        case "chord":
            last_steps = [signature["kwargs"]["body"]]
        case _:
            if own_options.get("task_id"):
                yield Context(options, id=own_options["task_id"], task=signature["task"], group=options.get("group_id"))
            return
    for step in filter(None, last_steps):
        yield from requests_for_last_tasks(step, options)


def requests_for_all_tasks(canvas: Mapping[str, Any] | Iterable[Any] | None) -> Iterator[Any]:
    """Yield a Celery request for each task in one or more frozen signatures, except their callbacks and errbacks."""
    if not isinstance(canvas, Mapping):
        for signature in canvas or ():
            yield from requests_for_all_tasks(signature)
    elif canvas.get("subtask_type") in {"chain", "group"}:
        yield from requests_for_all_tasks(canvas["kwargs"]["tasks"])
    elif canvas.get("subtask_type") == "chord":
        yield from requests_for_all_tasks([canvas["kwargs"]["header"], canvas["kwargs"]["body"]])
    elif task_id := (canvas.get("options") or {}).get("task_id"):
        yield Context(id=task_id, task=canvas["task"])
