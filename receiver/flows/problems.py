"""Describe flows to an operator: their progress, their problems, and the commands that help.

A flow is *held* if a member keeps it from starting until an operator acts, for example by having failed.
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Any, Final

from orbit.page.problem import Problem
from orbit.page.words import span
from receiver.core.records.join_states import FAILED, MISSING
from receiver.core.records.outbox.rows import MAX_NAMED, MAX_ROWS, OutboxEntry
from receiver.core.records.outbox.states import RowState

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from receiver.flows.reading import Flow, FlowMember, FlowOverview, FlowReader

HELD: Final = "held"
"""The cause under which the task lists show a held task."""
MEMBER_STATE_PHRASES: Final = {
    FAILED: "has failed",
    "CANCELLED": "was cancelled",
    "NEEDS_REVIEW": "needs a review",
    "REFUSED": "was refused",
    "DISCARDED": "was discarded",
    MISSING: "is not in the outbox",
}
"""The states in which a member holds its flow."""


def flow_problems(flows: FlowOverview, *, late_s: float) -> Iterator[Problem]:
    """Yield a problem for each flow that needs an operator.

    Workers check periodically whether waiting tasks can start. A check that is overdue by `late_s` is also a problem.
    """
    if flows.unchecked_s > late_s:
        yield Problem(
            source="outbox",
            title=f"No worker has looked at a task with `after` for {span(flows.unchecked_s)}",
            advice="Only `receiver work` does so. Start it for the task's queue if none runs, and"
            " otherwise read its log. Nothing is lost. To see the tasks:",
            command="receiver outbox list",
            section="ReceiverOutboxWaits",
            urgent=True,
        )
    yield from map(_held_task_problem, flows.held[:MAX_NAMED])
    if more := _format_unlisted_count(flows.held):
        yield Problem(
            source="outbox",
            title=f"Further tasks are held: {more}",
            advice="To see them:",
            tasks=HELD,
            command="receiver outbox list",
            section="ReceiverFlowHeld",
            urgent=True,
        )
    if flows.lost:
        yield _lost_chords_problem(flows.lost)


def _held_task_problem(flow: Flow) -> Problem:
    key = shell_arguments(flow.join.key or "")
    advice, command = _advise_on_member(flow.held_by[0]) if flow.held_by else ("To start it:", None)
    return Problem(
        source="outbox",
        title=f"The task {flow.join.key} ({flow.name}) is held, because {describe_blocking_members(flow)}",
        advice=f"It starts when the tasks that it waits for have {'ended' if flow.join.any_end else 'succeeded'}."
        f" `receiver outbox retry {key}` starts it without them, and `receiver outbox discard {key}` gives it up."
        f" {advice}",
        command=command or f"receiver outbox retry {key}",
        tasks=HELD,
        section="ReceiverFlowHeld",
        urgent=True,
    )


def _advise_on_member(member: FlowMember) -> tuple[str, str | None]:
    """Return the advice for a member and its command, or None if no command can bring the member back."""
    if member.state == "REFUSED":
        command = f"receiver outbox retry {shell_arguments(member.id)}"
        return f"`receiver outbox list` says why {member.id} was refused. To send it again:", command
    if member.task_id is None:  # Orbit has no task for it, so there is nothing to retry
        return f"Submit a task with the key {member.id} again, or run:", None
    if member.state in {"DISCARDED", MISSING}:
        return f"To see what has become of the result of {member.id}:", f"receiver show task {member.task_id}"
    if member.is_cancelled and member.state != "NEEDS_REVIEW":  # it was revoked, or has expired
        return f"A retry of {member.id} would be cancelled too. To go on without it:", None
    command = f"orbit task retry {member.task_id}"
    if member.state == "NEEDS_REVIEW":
        resolve = f"orbit task resolve {member.task_id} --outcome succeeded --evidence TEXT"
        return f"If {member.id} has done its work, run `{resolve}`. To repeat it, unless that is under way:", command
    return f"To repeat {member.id}, unless that is under way:", command


def _lost_chords_problem(chords: Sequence[Flow]) -> Problem:
    descriptions = [
        f"{chord.chord} (with {', '.join(member.id for member in chord.held_by)})" for chord in chords[:MAX_NAMED]
    ]
    more = f", and {_format_unlisted_count(chords)} more" if _format_unlisted_count(chords) else ""
    return Problem(
        source="outbox",
        title="A chord's callback is lost" if len(chords) == 1 else f"The callbacks of {len(chords):,} chords are lost",
        advice=f"Members of these groups have ended, but the database does not have their chords:"
        f" {', '.join(descriptions)}{more}. A restore has lost them, or they were sent with another result backend."
        " `orbit task show ID` shows a member. If a callback is still needed, send it yourself. Then run:",
        command="receiver dismiss",
        section="ReceiverFlowHeld",
        urgent=True,
    )


def describe_failed_chords(flows: FlowOverview) -> list[str]:
    """Describe the chords that have failed. They are only notes, because Celery tells the application of them."""
    notes = [
        f"The chord {chord.chord} has failed, because {describe_blocking_members(chord)}."
        f" Its callback {chord.name} ({chord.callback_id}) runs when all members have succeeded."
        f" {_advise_on_chord(chord)}"
        for chord in flows.failed[:MAX_NAMED]
    ]
    if more := _format_unlisted_count(flows.failed):
        notes.append(f"Further chords have failed: {more}. To see them, run: receiver outbox list")
    return notes


def _advise_on_chord(chord: Flow) -> str:
    if any(member.is_cancelled for member in chord.held_by):
        return (
            "A member that was revoked or has expired cannot run again, so send a new chord. To give this one up, run:"
            f" receiver outbox discard {shell_arguments(chord.join.key or '')}"
        )
    advice = []
    # A chord's member is DISCARDED if its `exactly_once` body has raised an exception, and the result was given up.
    if discarded_ids := [member.task_id or member.id for member in chord.held_by if member.state == "DISCARDED"]:
        advice.append(
            f"To repeat the exactly_once body of {', '.join(discarded_ids)}, find its delivery with"
            " `receiver quarantine list --all`, and run `receiver quarantine retry DELIVERY_ID --include-discarded`."
        )
    if other_ids := [member.task_id or member.id for member in chord.held_by if member.state != "DISCARDED"]:
        advice.append(f"To repair it, run: orbit task retry {shell_arguments(*other_ids)}")
    return " ".join(advice)


def describe_blocking_members(flow: Flow) -> str:
    """Name the first members that keep a flow from starting, and say what has happened to each."""
    join = flow.join
    descriptions = ", ".join(f"{member.id} {MEMBER_STATE_PHRASES[member.state]}" for member in flow.held_by)
    # The join counts all members that hold the flow: the missing ones and, unless any end will do, the failed ones.
    unlisted = join.missing + (0 if join.any_end else join.failed) - len(flow.held_by)
    return descriptions + (f", and {unlisted:,} more have not succeeded" if unlisted > 0 else "")


def describe_completed_members(flow: Flow) -> str:
    """Say how many of its members a flow no longer waits for."""
    join = flow.join
    ended = join.succeeded + (join.failed if join.any_end else 0)
    verb = "ended" if join.any_end else "succeeded"
    if join.size is not None:
        return f"{ended:,} of {join.size:,} {'members' if join.is_chord else 'tasks'} have {verb}"
    return f"{ended:,} members have {verb}" if ended else "its progress is not known yet"


def describe_progress(flow: Flow) -> str:
    """Say in one line how far a flow has come. Members are only named if the caller has read them into the flow."""
    parts = [describe_completed_members(flow)]
    if flow.held_by and flow.state != "lost":
        parts.append(describe_blocking_members(flow))
    if flow.pending:
        parts.append(f"among those to come: {', '.join(member.id for member in flow.pending)}")
    unnamed_subject = "a chord" if flow.join.is_chord else "it"
    subject = f"the chord {flow.chord}" if flow.chord else unnamed_subject
    callback = f" with the callback {flow.name} ({flow.callback_id})" if flow.callback_id else ""
    state = "has failed" if flow.state == "failed" else f"is {flow.state}"
    return f"{subject}{callback} {state}: {'; '.join(parts)}"


async def add_flow_progress(
    flows: FlowReader, entries: Sequence[OutboxEntry], *, members: bool = False
) -> list[OutboxEntry]:
    """Return the outbox entries, with the progress of each blocked one as its `reason`.

    With `members`, the text also names some of the tasks that it waits for. Raises NotCommitted. Safe to cancel.
    """
    blocked_flows = await flows.of_keys([entry.key for entry in entries if entry.state == RowState.BLOCKED])
    reasons = {
        (flow.join.key, flow.join.queue_id): describe_progress(await flows.with_members(flow) if members else flow)
        for flow in blocked_flows
    }
    return [entry._replace(reason=reasons.get((entry.key, entry.queue_id), entry.reason)) for entry in entries]


def flow_status_fields(flow: Flow) -> dict[str, Any]:
    """Return a flow's fields for `receiver status --json`. What is not known is left out."""
    fields = {
        "state": flow.state,
        "key": flow.join.key,
        "chord": flow.chord,
        "name": flow.name,
        "callback_id": flow.callback_id,
        "size": flow.join.size,
        "succeeded": flow.join.succeeded,
        "held_by": {member.id: member.state for member in flow.held_by} or None,
    }
    return {name: value for name, value in fields.items() if value is not None}


def _format_unlisted_count(flows: Sequence[Flow]) -> str:
    """Format the number of flows beyond the MAX_NAMED that a message names. It is empty if there are none.

    Only MAX_ROWS flows are read, so a list of that length gives "at least".
    """
    return (
        f"{'at least ' if len(flows) >= MAX_ROWS else ''}{len(flows) - MAX_NAMED:,}" if len(flows) > MAX_NAMED else ""
    )


def shell_arguments(*texts: str) -> str:
    """Quote texts for a command line. A key can have any printable characters, and can begin like an option."""
    return shlex.join(["--", *texts] if any(text.startswith("-") for text in texts) else texts)
