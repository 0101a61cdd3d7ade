"""Describe stalled flows and failing internal tasks to an operator, with the commands that help. No I/O.

A *flow* is a task that waits in the outbox table until other tasks, its *members*, have ended: the callback of a Celery
chord, or a task with the option `after=[keys]`. Its *join* is the row that counts the members, and `join.key` is the
waiting task's key in the outbox. A task is *live* until it has finished and its result is stored. It *leads to* a flow
if it is a member, or will send one. So the title "No live task leads to ..." says that the flow is *stalled*: nothing
that it waits for is still on its way.

An *internal task* is one that we run on behalf of one of the application's Celery tasks. It either records how that
task has ended, or, if that task is a chord's callback, sends it. The other modules of this package find both kinds of
trouble, and `receiver.observe.survey` calls this one.

A stall that the database proves is `urgent`, and makes `receiver status` exit with 1. Any other is a warning, which
only changes the *verdict*, the sentence that sums up the status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.protocol.celery import ID_LABEL
from receiver.observe.flow_problems import describe_completed_members, shell_arguments
from receiver.observe.tasks.causes import explain_cause
from receiver.records.joins.states import CHORD_PREFIX
from receiver.records.outbox.rows import MAX_NAMED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit.protocol.http.search import FoundTask
    from receiver.observe.stalls.flows import StalledFlow, StallReport
    from receiver.observe.stalls.internal import CancelledChord, FailingInternalTask

_MANUAL_SECTION: Final = "Stalled flows"


def stall_problems(stalls: StallReport) -> Iterator[Problem]:
    """Yield a problem or a warning for each of the first stalled flows, and a warning that counts the others.

    If some flows could not be checked, `stalls.unchecked` says why, and becomes a further warning.
    """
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
    """Describe a stalled chord, with one of three explanations.

    - `stalled.member` is the id of a member that has raised Celery's Ignore, and so has not reported to the chord.
    - With `may_be_sending`, the database does not prove that all members were sent. Outside of a transaction, they are
      sent one by one, and no row says whether the sender is still alive.
    - Otherwise, all members were sent, and one of them will never report. Only this case is certain.
    """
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
    """Describe a task with `after`. Here, `stalled.member` is the key of a member whose result will never come."""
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
    """Describe an internal task that is still being retried.

    In the advice, "It" is the internal task, and "that task" is the application's Celery task that the title names.
    """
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
    """Name an internal task and, if it is known, the application's Celery task for which it works.

    `run` is Orbit's record of the internal task. In it, `task.handler` is that task's name, and `call` describes the
    Celery task, whose id is in the label ID_LABEL.
    """
    task, call = run.task, run.call
    subject = f" for {call.name} ({task.labels.get(ID_LABEL)})" if call and call.name else ""
    return f"The internal task {task.handler}{subject}"
