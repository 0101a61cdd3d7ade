"""Comparisons: whose turn it is, and which figures meet in a ratio."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from bench.harness.against import Against
from bench.harness.figures import SHARE
from bench.harness.rounds import Run, Sample, Side


def scripted(name: str, values: list[float], turns: list[str]) -> Side:
    """A side that gives these values one after another and writes down that it was asked."""
    rest = iter(values)

    def measure() -> Sample:
        turns.append(name)
        return Sample({"tasks/s": next(rest)}, cpu_ms={"node": 1.5}, facts={"groups": 3})

    return Side(name, measure)


def test_sides_take_turns_and_a_ratio_is_taken_within_a_round(capsys: pytest.CaptureFixture[str]) -> None:
    run, turns = Run("steady", rounds=3), list[str]()
    # The machine was twice as fast in the second round: that changes no ratio.
    run.compare("8", scripted("ours", [100, 220, 90], turns), scripted("theirs", [50, 100, 60], turns))
    assert turns == ["ours", "theirs", "theirs", "ours", "ours", "theirs"]
    (line,) = map(json.loads, capsys.readouterr().out.splitlines())
    assert line == {
        "bench": "steady",
        "case": "8",
        "unit": "tasks/s",
        "subject": 100,
        "subject_range": [90, 220],
        "reference": 60,
        "reference_range": [50, 100],
        "times_as_good": 2,
        "times_as_good_range": [1.5, 2.2],
        "subject_name": "ours",
        "reference_name": "theirs",
    }


def test_less_of_a_cost_is_better_and_a_unit_of_the_subject_alone_has_no_ratio(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ours = Side("ours", lambda: Sample({"statements": 12, "commits": 3}))
    Run("steady", rounds=1).compare("task", ours, Side("theirs", lambda: Sample({"commits": 1.5})))
    lines = map(json.loads, capsys.readouterr().out.splitlines())
    assert [(line["unit"], line.get("times_as_good")) for line in lines] == [("statements", None), ("commits", 0.5)]


def test_more_of_the_limit_is_better(capsys: pytest.CaptureFixture[str]) -> None:
    ours, theirs = Side("ours", lambda: Sample({SHARE: 0.4})), Side("theirs", lambda: Sample({SHARE: 0.8}))
    Run("backlog", rounds=1).compare("four", ours, theirs)
    assert json.loads(capsys.readouterr().out)["times_as_good"] == 0.5


def test_nothing_against_nothing_is_a_draw(capsys: pytest.CaptureFixture[str]) -> None:
    idle = Side("ours", lambda: Sample({"statements": 0}))
    Run("steady", rounds=1).compare("at rest", idle, idle)
    assert json.loads(capsys.readouterr().out)["times_as_good"] == 1


@pytest.mark.parametrize(("scale", "amount"), [(1, 2000), (0.01, 20), (0.0001, 8)])
def test_a_trial_does_less_but_never_nothing(scale: float, amount: int) -> None:
    assert Run("steady", scale=scale).scaled(2000, least=8) == amount


def test_a_case_that_is_not_chosen_is_not_measured() -> None:
    run, turns = Run("steady", rounds=1, cases=["busy"]), list[str]()
    for case in ("idle", "busy"):
        run.compare(case, scripted(case, [1], turns))
    assert turns == list(run.measured) == ["busy"]


def test_a_commit_beside_the_reference_shares_its_rounds(capsys: pytest.CaptureFixture[str]) -> None:
    turns = list[str]()
    old = scripted("old", [25] * 3, turns)
    code = SimpleNamespace(answer=lambda _: {"case": "busy"}, call=lambda _: {"values": old.measure().values})
    run = Against("steady", code, "abc", rounds=3, scale=1, cases=(), file=None, keep_reference=True)
    run.compare("busy", scripted("ours", [100] * 3, turns), scripted("theirs", [50] * 3, turns))
    assert turns == ["ours", "theirs", "old", "old", "ours", "theirs", "theirs", "old", "ours"]
    lines = map(json.loads, capsys.readouterr().out.splitlines())
    assert {line["case"]: line["times_as_good"] for line in lines} == {"busy": 2, "busy, beside abc": 4}
