"""Comparisons: whose turn it is, and which figures meet in a ratio."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from bench.harness.rounds import Run, Sample, Side, limits

if TYPE_CHECKING:
    from pathlib import Path


def scripted(name: str, values: list[float], turns: list[str]) -> Side:
    """A side that gives these values one after another and writes down that it was asked."""
    rest = iter(values)

    def measure() -> Sample:
        turns.append(name)
        return Sample({"tasks/s": next(rest)}, cpu_ms={"node": 1.5}, facts={"groups": 3})

    return Side(name, measure)


def test_sides_take_turns_and_a_ratio_is_taken_within_a_round(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    run, turns = Run("worker", rounds=3), list[str]()
    # The machine was twice as fast in the second round: that changes no ratio.
    run.compare("8", scripted("ours", [100, 220, 90], turns), scripted("theirs", [50, 100, 60], turns))
    assert turns == ["ours", "theirs", "theirs", "ours", "ours", "theirs"]
    (line,) = map(json.loads, capsys.readouterr().out.splitlines())
    assert line == {
        "bench": "worker",
        "case": "8",
        "unit": "tasks/s",
        "better": "higher",
        "ratio_median": 2,
        "ratio_min": 1.5,
        "ratio_max": 2.2,
        "subject": 100,
        "reference": 60,
        "subject_name": "ours",
        "reference_name": "theirs",
        "rounds": 3,
    }
    saved = json.loads(run.save(tmp_path, {"cores": 2}).read_text())
    assert saved["machine"] == {"cores": 2}
    assert [sample["values"]["tasks/s"] for sample in saved["results"][0]["samples"]["subject"]] == [100, 220, 90]


def test_only_units_that_both_sides_have_are_compared(capsys: pytest.CaptureFixture[str]) -> None:
    both = Side("ours", lambda: Sample({"statements": 12, "commits": 3}))
    Run("statements", rounds=1).compare("task", both, limits(commits=1.5))
    (line,) = map(json.loads, capsys.readouterr().out.splitlines())
    assert (line["unit"], line["better"], line["ratio_median"]) == ("commits", "lower", 2)


def test_nothing_against_nothing_is_a_draw(capsys: pytest.CaptureFixture[str]) -> None:
    idle = Side("ours", lambda: Sample({"statements/s": 0}))
    Run("idle", rounds=1).compare("at rest", idle, idle)
    assert json.loads(capsys.readouterr().out)["ratio_median"] == 1


@pytest.mark.parametrize(("scale", "amount"), [(1, 2000), (0.01, 20), (0.0001, 8)])
def test_a_trial_does_less_but_never_nothing(scale: float, amount: int) -> None:
    assert Run("worker", scale=scale).scaled(2000, least=8) == amount


def test_a_case_that_is_not_chosen_is_not_measured() -> None:
    run, turns = Run("worker", rounds=1, cases=["busy"]), list[str]()
    for case in ("idle", "busy"):
        run.compare(case, scripted(case, [1], turns), limits())
    assert turns == [result["case"] for result in run.results] == ["busy"]
