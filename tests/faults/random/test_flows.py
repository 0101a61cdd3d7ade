"""`make chaos HANDLER=flows` with every fault once, and the proofs that its checker can fail."""

from dataclasses import replace

import pytest

from tests.support.chaos.flows.checker import Call, Facts, Task, violations
from tests.support.chaos.flows.faults import CATALOGUE, EVERY_S
from tests.support.chaos.flows.plans import Chord, Flow, Kind, Quirk, Step
from tests.support.chaos.flows.run import chaos
from tests.support.chaos.schedule import FIRST_S


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("separate", [False, True], ids=["embedded", "separate"])
async def test_whatever_fails_each_callback_runs_once_and_never_early(tmp_path, separate):
    run = await chaos(1, FIRST_S + EVERY_S * len(CATALOGUE), tmp_path, print, separate=separate, flows=60)

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == CATALOGUE.keys()
    # Otherwise, the run would prove little.
    assert run.decisions["retried"]
    assert run.facts.named


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("mistake", "rule"), [("releases_early", "no_step_runs_early"), ("ignores_repairs", "each_step_runs")]
)
async def test_a_run_finds_a_mistake_in_the_joins(tmp_path, mistake, rule):
    worker = f"tests.support.chaos.flows.mutants:{mistake}"
    run = await chaos(1, 0, tmp_path, print, only=None, flows=20, worker=worker)

    assert rule in run.violations


def chord_of(quirk):
    member = Step(name="a", kind=Kind.PLAIN, quirk=quirk, needs=())
    callback = Step(name="b", kind=Kind.PLAIN, quirk=Quirk.NONE, needs=("a",), inputs=["a"], is_callback=True)
    return Flow("flow", {"a": member, "b": callback}, Chord([member], callback))


CALL = Call(given=[["A"]], seen=[["a", "A"]])
DONE = Facts(
    flows=[chord_of(Quirk.NONE)],
    placed={"a", "b"},
    calls={"b": [CALL]},
    values={"a": ["A"], "b": ["B"]},
    tasks={"a": [Task("SUCCEEDED")], "b": [Task("SUCCEEDED")]},
    celery_states={"a": "SUCCESS", "b": "SUCCESS"},
    named=set(),
    replayed=set(),
    left_over=[],
)
HELD = replace(
    DONE,
    flows=[chord_of(Quirk.IS_DOOMED)],
    calls={},
    values={},
    tasks={"a": [Task("FAILED")]},
    celery_states={"a": "FAILURE", "b": "FAILURE"},
    named={"flow"},
)


@pytest.mark.parametrize(
    ("right", "change", "rule"),
    [
        (DONE, {"values": {"a": ["A"], "b": ["B", "B"]}}, "each_step_succeeds_once"),
        (DONE, {"calls": {"b": [CALL, CALL]}}, "no_step_runs_twice"),
        (DONE, {"calls": {"b": [CALL._replace(seen=[["a", None]])]}}, "no_step_runs_early"),
        (DONE, {"calls": {"b": [CALL._replace(given=[[None]])]}}, "each_step_gets_its_values"),
        (DONE, {"values": {"a": ["A"]}}, "tables_agree_with_orbit"),
        (DONE, {"celery_states": {"a": "FAILURE", "b": "SUCCESS"}}, "celery_agrees_with_orbit"),
        (DONE, {"left_over": ["celery.announce"]}, "own_tasks_succeed"),
        (HELD, {"celery_states": {"a": "PENDING", "b": "PENDING"}}, "celery_agrees_with_orbit"),
        (HELD, {"flows": DONE.flows}, "each_step_runs"),
        (HELD, {"named": set()}, "status_names_what_is_held"),
    ],
)
def test_the_checker_names_each_violation(right, change, rule):
    assert violations(right) == {}
    assert violations(replace(right, **change)).keys() == {rule}
