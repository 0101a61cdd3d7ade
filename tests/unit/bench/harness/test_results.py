"""What a repeated run does to the saved results."""

import json

import pytest

from bench.harness.results import ResultFile
from bench.harness.rounds import Run, Sample, Side

MACHINE = {"code": "a", "cpu": "Z80", "cores": 2, "memory_gib": 1, "kernel": "6", "python": "3", "busy_before": 0}


def measure(path, rates, *, machine=MACHINE, scale=1, mysql="9.7"):
    """Save one round for each case. Return all saved rates, by case."""
    run = Run("steady", rounds=1, file=ResultFile(path, machine, scale))
    run.uses("MySQL", mysql)
    for case, rate in rates.items():
        run.compare(case, Side("ours", lambda rate=rate: Sample({"tasks/s": rate})))
    return {
        result["case"]: [sample["values"]["tasks/s"] for sample in result["samples"]["subject"]]
        for result in json.loads(path.read_text())["results"]
    }


def test_rounds_of_the_same_code_and_machine_add_up(tmp_path):
    path = tmp_path / "steady.json"
    measure(path, {"busy": 1, "idle": 2}, machine=MACHINE | {"commit": "old", "busy_before": 0.5})
    assert measure(path, {"busy": 3}, machine=MACHINE | {"commit": "new"}) == {"busy": [1, 3], "idle": [2]}
    assert json.loads(path.read_text())["machine"]["busy_before"] == 0.5


@pytest.mark.parametrize(
    "other",
    [{"machine": MACHINE | {"code": "b"}}, {"machine": MACHINE | {"cpu": "6502"}}, {"scale": 0.5}, {"mysql": "8.0"}],
)
def test_any_other_run_replaces_all_cases(tmp_path, other):
    path = tmp_path / "steady.json"
    measure(path, {"busy": 1, "idle": 2})
    assert measure(path, {"busy": 3, "new": 4}, **other) == {"busy": [3], "new": [4]}
