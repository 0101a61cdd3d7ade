"""Describe stalled flows and failing internal tasks to an operator, with the commands that help. No I/O.

A stall that the database proves is `urgent`, and makes `receiver status` exit with 1. Any other is a warning, which
only changes the verdict.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.protocol.celery import ID_LABEL
from receiver.core.observe.causes import explain_cause
from receiver.core.records.join_states import CHORD_PREFIX
from receiver.core.records.outbox.rows import MAX_NAMED
from receiver.flows.problems import describe_completed_members, shell_arguments

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.protocol.http.search import FoundTask
    from receiver.flows.stalls.flows import StalledFlow, StallReport
    from receiver.flows.stalls.internal import CancelledChord, FailingInternalTask

_MANUAL_SECTION: Final = "Stalled flows"


def stall_problems(stalls: StallReport) -> Iterator[Problem]:
    """Yield a problem or a warning for each of the first stalled flows, and a warning that counts the others."""
    for stalled in stalls.stalled[:MAX_NAMED]:
        yield _stalled_chord_problem(stalled) if stalled.flow.chord else _stalled_task_problem(stalled)
    if more := len(stalls.stalled[MAX_NAMED:]):
        yield Problem(
            source="outbox",
            title=f"No live task leads to at least {more:,} further {'flow' if more == 1 else 'flows'}",
            advice="For their keys, run:",
            command="receiver status --json",
        )
    if stalls.unchecked:
        yield Problem(
            source="outbox",
            title="Some flows could not be checked",
            advice=f"It is not known whether a live task leads to each of them: {stalls.unchecked}.",
            section=_MANUAL_SECTION,
        )


def _stalled_chord_problem(stalled: StalledFlow) -> Problem:
    """Describe a stalled chord. The stall is only certain if all members were sent, and none has raised Ignore."""
    flow = stalled.flow
    if stalled.member:
        reason = (
            f"The task {stalled.member} has raised Ignore, so the chord waits until your application calls"
            f" `mark_as_done` with its request. If that will never happen,"
            f" `orbit task retry {shell_arguments(stalled.member)}` runs the task again."
        )
    elif stalled.may_be_sending:
        reason = (
            "Its sender may still be sending the other members. If this stays, the sender has stopped halfway, or a"
            " member was discarded or has ended without telling the chord."
        )
    else:
        reason = "A member was discarded or has ended without telling the chord. Retry it if `receiver tasks` lists it."
    return Problem(
        source="outbox",
        title=f"No live task leads to the chord {flow.chord}",
        advice=f"Its callback {flow.name} ({flow.callback_id}) waits, and {describe_completed_members(flow)}. {reason}"
        " To give the chord up, cancel its callback on the dashboard, or run:",
        command=f"receiver outbox discard {shell_arguments(flow.join.key or '')}",
        section=_MANUAL_SECTION,
        # An ignored member may be waiting for a webhook, and no row says that this will not come.
        urgent=not (stalled.member or stalled.may_be_sending),
    )


def _stalled_task_problem(stalled: StalledFlow) -> Problem:
    """Describe a task with `after`."""
    flow, key = stalled.flow, shell_arguments(stalled.flow.join.key or "")
    return Problem(
        source="outbox",
        title=f"No live task leads to the task {flow.join.key} ({flow.name})",
        advice=f"It waits for {stalled.member}, whose result is not stored, and will not be delivered by Orbit."
        f" `receiver outbox discard {key}` gives it up. To start it without waiting, run:",
        command=f"receiver outbox retry {key}",
        section=_MANUAL_SECTION,
        urgent=True,
    )


def cancelled_chord_problem(chord: CancelledChord) -> Problem:
    """Describe a chord whose members have ended, but whose internal task for sending the callback was cancelled."""
    return Problem(
        source="Orbit",
        title=f"No live task leads to the chord {chord.join.id.removeprefix(CHORD_PREFIX)}",
        advice=f"{_describe_internal_task(chord.run)} was cancelled before it could send this callback."
        " `receiver dismiss` gives up all such chords. To send the callback, run:",
        command=f"orbit task retry {chord.run.task.task_id}",
        section=_MANUAL_SECTION,
        urgent=True,
    )


def internal_task_problem(failing: FailingInternalTask) -> Problem:
    """Describe an internal task that is still being retried."""
    reason = explain_cause(failing.cause) or "The worker's log has the details."
    return Problem(
        source="Orbit",
        title=f"{_describe_internal_task(failing.run)} keeps failing: {failing.cause}",
        advice="It records that task's outcome, or sends it as a chord's callback, so the flow stands still."
        f" {reason} It is retried automatically. To give it up, with all that would follow from it, run:",
        command=f"orbit task cancel {failing.run.task.task_id}",
        section=_MANUAL_SECTION,
        urgent=True,
    )


def internal_task_note(failing: FailingInternalTask) -> str:
    """Describe an internal task that has failed permanently.

    This is only a note, because the lists and the verdict already count it like any other failed task.
    """
    return (
        f"{_describe_internal_task(failing.run)} has failed: {failing.cause}. Its flow stands still."
        f" Once the cause is fixed, run: orbit task retry {failing.run.task.task_id}"
    )


def _describe_internal_task(run: FoundTask) -> str:
    """Name an internal task and, if it is known, the application's Celery task for which it works."""
    task, call = run.task, run.call
    subject = f" for {call.name} ({task.labels.get(ID_LABEL)})" if call and call.name else ""
    return f"The internal task {task.handler}{subject}"
