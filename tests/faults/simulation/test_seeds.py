"""The inbox keeps its promises under simulated faults, and the simulation notices when it does not."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from tests.support.simulation import planted
from tests.support.simulation.run import SEEDS, explain, failures, simulate
from tests.support.simulation.scenario import Trouble, draw_scenario


@pytest.mark.parametrize(
    "seeds",
    [
        SEEDS[:40],
        pytest.param(SEEDS[40:200], marks=pytest.mark.medium),
        *(pytest.param(SEEDS[first : first + 200], marks=pytest.mark.long) for first in SEEDS[200::200]),
    ],
    ids=str,
)
def test_seeds_pass(seeds):
    fired = Counter()
    for seed in seeds:
        history = simulate(draw_scenario(seed))
        assert history.violation is None, explain(history)
        fired += history.fired
    assert set(fired) == set(Trouble)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("plant", "check"),
    [
        (planted.acknowledge_unconfirmed, "acknowledged before its commit"),
        (planted.blame_named_member, "stepped aside without a reason"),
        (planted.retry_at_the_back, "overtook an earlier result"),
        (planted.ignore_earlier_names, "overtook an earlier result"),
        (planted.go_on_after_giving_back, "overtook an earlier result"),
        (planted.call_for_stale_events, "out of order"),
        (planted.never_pause, "attempt lost without a fault"),
        (planted.charge_for_waiting, "attempt lost without a fault"),
        (planted.store_discarded, "stored although discarded"),
        (planted.never_back_off, "good result expired"),
        (planted.never_end_an_outage, "undecided"),
    ],
)
def test_a_planted_defect_is_found(monkeypatch, plant, check):
    plant(monkeypatch)
    history = next(failures(SEEDS))
    print(explain(history))
    assert history.violation[0] == check


@pytest.mark.medium
def test_another_process_has_the_same_traces(pytestconfig):
    seeds = range(25)
    program = (
        "from tests.support.simulation.run import draw_scenario, simulate\n"
        f"for seed in reversed({seeds}): print(simulate(draw_scenario(seed)).trace_text())"
    )
    variables = os.environ | {"PYTHONHASHSEED": "random"}
    printed = subprocess.check_output(
        [sys.executable, "-c", program], cwd=pytestconfig.rootpath, env=variables, text=True
    )
    traces = [simulate(draw_scenario(seed)).trace_text() for seed in seeds]
    assert printed.splitlines() == "\n".join(reversed(traces)).splitlines()
