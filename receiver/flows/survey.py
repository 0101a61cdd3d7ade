"""The part of flows in a survey, and the dismissal of their problems."""

from __future__ import annotations

from functools import partial
from typing import Final

from orbit.mysql.lane import Lane
from orbit.runtime.advice import as_typed
from orbit.sdk import OrbitClient
from receiver.core.observe.problems import MAX_UNSENT_S
from receiver.core.observe.search_cache import EmptySearchCache
from receiver.core.observe.survey import QUERY_TIMEOUT_S, Examination
from receiver.core.records.join_states import JoinState
from receiver.core.settings import ConsumeSettings
from receiver.flows.problems import describe_failed_chords, flow_problems, flow_status_fields
from receiver.flows.reading import FlowReader
from receiver.flows.repairs import dismiss_chords, dismiss_lost
from receiver.flows.stalls.flows import BRIEF_SEARCH_LIMIT, SEARCH_LIMIT, SEARCH_TIMEOUT_S, StallCheck, StallReport
from receiver.flows.stalls.internal import find_cancelled_chords, find_failing_internal_tasks
from receiver.flows.stalls.report import (
    cancelled_chord_problem,
    internal_task_note,
    internal_task_problem,
    stall_problems,
)

_STALLS_CACHE: Final = EmptySearchCache[StallReport](has_findings=lambda stalls: bool(stalls.stalled))


async def examine(survey: Examination) -> None:
    """Count the waiting flows, and list those in trouble. Raises NotCommitted. Safe to cancel."""
    fields, queue_id = survey.fields, survey.settings.credentials.queue_id
    is_missing_events = fields.get("missing_at_least")
    if (flows := await FlowReader(survey.lanes, queue_id, budget_s=QUERY_TIMEOUT_S).overview()) is not None:
        fields["flows_waiting"] = flows.waiting
        survey.add_unless_empty(
            flows=[flow_status_fields(flow) for flow in (*flows.held, *flows.lost, *flows.failed)],
            notes=[as_typed(note) for note in describe_failed_chords(flows)],
        )
        if not survey.is_paused:
            # While events are missing, a replay may still bring back a lost chord.
            survey.problems += flow_problems(
                flows._replace(lost=()) if is_missing_events else flows, late_s=MAX_UNSENT_S
            )
    # The recovery from a restore can bring back a flow's tasks, so nobody should be advised to give it up before that.
    needs_recovery = survey.is_paused or is_missing_events or fields.get("outbox_lost_at_least")
    if "outbox_waiting" in fields and survey.loss_check is not None and not needs_recovery:
        if flows is not None:
            await _add_stalled_flows(survey)
        await _add_internal_tasks(survey)


async def _add_stalled_flows(survey: Examination) -> None:
    """A stall that is not proven is not `urgent`, and becomes a warning."""
    subscription_id, limit = survey.settings.subscription_id, BRIEF_SEARCH_LIMIT if survey.is_brief else SEARCH_LIMIT
    check = StallCheck(survey.client, survey.lanes, subscription_id, limit=limit)
    find_stalls = partial(check.run, min(survey.compare_s, SEARCH_TIMEOUT_S))
    stalls = await (_STALLS_CACHE.answer(subscription_id, find_stalls) if survey.is_brief else find_stalls())
    for problem in stall_problems(stalls):
        (survey.problems if problem.urgent else survey.warnings).append(problem)
    stalled = [flow_status_fields(stall.flow) for stall in stalls.stalled]
    survey.add_unless_empty(flows_stalled=stalled, flows_unchecked=stalls.unchecked)


async def _add_internal_tasks(survey: Examination) -> None:
    """An internal task that `is_over` gets no further attempt, and becomes a note."""
    client, subscription_id = survey.client, survey.settings.subscription_id
    failing = await survey.ask("internal tasks", find_failing_internal_tasks(client, subscription_id)) or []
    notes = [as_typed(internal_task_note(task)) for task in failing if task.is_over]
    survey.add_unless_empty(notes=survey.fields.get("notes", []) + notes)
    survey.problems += [internal_task_problem(task) for task in failing if not task.is_over]
    cancelled = await survey.ask("cancelled chords", find_cancelled_chords(client, survey.lanes, subscription_id))
    survey.problems += map(cancelled_chord_problem, cancelled or [])


async def dismiss(settings: ConsumeSettings, client: OrbitClient, lane: Lane) -> list[str]:
    """Give up the chords whose callbacks are lost. Raises OrbitError and DatabaseError. Safe to cancel."""
    # Members of these chords have finished, but the chord itself was never written.
    lost = await dismiss_lost(lane, settings.credentials.queue_id)
    # For these, the internal task that sends the callback was cancelled in Orbit.
    cancelled = await find_cancelled_chords(client, lane, settings.subscription_id)
    lost += await dismiss_chords(lane, [chord.join for chord in cancelled], JoinState.RELEASED)
    return [f"chords whose callbacks are lost: {' '.join(lost)}"] if lost else []
