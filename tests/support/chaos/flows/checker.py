"""What must be true after a run with flows. No I/O."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from tests.support.chaos.flows.plans import Kind, Quirk

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.chaos.flows.plans import Flow, Inputs, Step

LASTING: Final = frozenset({"each_step_succeeds_once", "no_step_runs_twice", "no_step_runs_early"})
"""The rules whose violations no later work can mend."""


class Call(NamedTuple):
    """A call of a step, with its arguments. It has `seen` these rows of `ends`."""

    given: list[object]
    seen: list[list[str | None]]


class Task(NamedTuple):
    """A step's task in Orbit. One that is `continued` has only sent its own retry."""

    state: str
    by_person: bool = False
    continued: bool = False


@dataclass(frozen=True, kw_only=True)
class Facts:
    """What a run has left. The dictionaries are by the name of a step."""

    flows: list[Flow]
    placed: set[str]
    calls: dict[str, list[Call]]
    values: dict[str, list[str]]
    """One for each row of a success."""
    tasks: dict[str, list[Task]]
    celery_states: dict[str, str]
    named: set[str]
    """The flows that `receiver status` names."""
    replayed: set[str]
    """The steps whose ends a restore has taken back, while Orbit has kept them."""
    left_over: list[str]
    """The product's own tasks that have not succeeded."""


def violations(facts: Facts) -> dict[str, list[str]]:
    """Return what is wrong, by the name of its rule."""
    wrong = defaultdict(list)
    for flow in facts.flows:
        for step in flow.steps.values():
            for rule, what in (*_of_calls(facts, step), *_of_end(facts, flow, step)):
                wrong[rule].append(f"{step.name} ({step.kind.name}, {step.quirk.name}) {what}")
    if facts.left_over:
        wrong["own_tasks_succeed"] = facts.left_over
    return dict(wrong)


def _of_calls(facts: Facts, step: Step) -> Iterator[tuple[str, str]]:
    calls, values = facts.calls.get(step.name, []), facts.values.get(step.name, [])
    if len(values) > 1:
        yield "each_step_succeeds_once", f"has {len(values)} rows"
    allowed = 1 + sum(task.by_person for task in facts.tasks.get(step.name, []))
    if step.kind is not Kind.REPEATABLE and len(calls) > allowed:
        yield "no_step_runs_twice", f"was called {len(calls)} times"
    for call in calls:
        # An end that was not acknowledged only comes back after the replay, while its next step may already run.
        seen = {name for name, value in call.seen if value is not None or step.any_end} | facts.replayed
        if unseen := set(step.needs) - seen:
            yield "no_step_runs_early", f"ran before {sorted(unseen)}"
        elif call.given != (wanted := [] if step.inputs is None else [_values(facts, step.inputs)]):
            yield "each_step_gets_its_values", f"got {call.given} instead of {wanted}"


def _values(facts: Facts, inputs: Inputs) -> object:
    if isinstance(inputs, list):
        return [_values(facts, one) for one in inputs]
    return next(iter(facts.values.get(inputs, [])), None)


def _of_end(facts: Facts, flow: Flow, step: Step) -> Iterator[tuple[str, str]]:
    tasks, has_succeeded = facts.tasks.get(step.name, []), step.name in facts.values
    is_sent = (step.sent_by or step.name) in facts.placed and (not step.sent_by or step.sent_by in facts.values)
    if is_sent and not tasks:
        if all(_lets_go(facts, step, one) for one in step.needs):
            yield "each_step_runs", "has no task, although all that it needs has ended"
        elif step.is_callback and flow.name not in facts.named and _waits_for_doomed(facts, flow, step):
            yield "status_names_what_is_held", "waits for a step that has failed"
    in_orbit = any(task.state == "SUCCEEDED" and not task.continued for task in tasks)
    if has_succeeded != in_orbit:
        yield "tables_agree_with_orbit", f"has {len(facts.values.get(step.name, []))} rows, and the tasks {tasks}"
    if tasks and not in_orbit and step.quirk is not Quirk.IS_DOOMED and is_sent:
        yield "each_step_runs", f"has not succeeded: {tasks}"
    if flow.canvas is not None:
        # Celery also fails the steps that follow a failure, although they have never run.
        fitting = {"SUCCESS"} if in_orbit else {"FAILURE"} if tasks else {"PENDING", "FAILURE"}
        if (state := facts.celery_states[step.name]) not in fitting:
            yield "celery_agrees_with_orbit", f"is {state}, and has the tasks {tasks}"


def _lets_go(facts: Facts, step: Step, needed: str) -> bool:
    return needed in facts.values or (step.any_end and needed in facts.tasks)


def _waits_for_doomed(facts: Facts, flow: Flow, step: Step) -> bool:
    return not step.any_end and any(
        flow.steps[one].quirk is Quirk.IS_DOOMED and one in facts.tasks for one in step.needs
    )
