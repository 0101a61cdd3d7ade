"""`make chaos HANDLER=embedded` with every fault once, and the proof that its checker can fail."""

from dataclasses import replace

import pytest

from tests.support.chaos.embedded.checker import Facts, violations
from tests.support.chaos.embedded.faults import CATALOGUE, EVERY_S
from tests.support.chaos.embedded.run import chaos
from tests.support.chaos.schedule import FIRST_S

ROWS = [("credit", 1), ("mail", 1), ("ship", 1)]
RIGHT = Facts(placed={1}, effects=ROWS, counted=[1], calls=[(1, 4711)], reviewed={1}, cut_short={4711})


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_whatever_fails_two_workers_with_their_own_nodes_write_each_row_once(tmp_path):
    run = await chaos(1, FIRST_S + EVERY_S * len(CATALOGUE), tmp_path, print)

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == CATALOGUE.keys()
    # Otherwise, the run would prove little.
    assert len(run.facts.placed) > 50
    assert run.rolled_back
    assert run.killed
    assert run.unconfirmed
    assert run.work["started_at_once"]


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ({"effects": ROWS[1:]}, "no_row_missing"),
        ({"effects": [*ROWS, ("credit", 1)]}, "no_row_doubled"),
        ({"effects": [*ROWS, ("credit", 5)]}, "no_row_doubled"),
        ({"counted": []}, "no_result_missing"),
        ({"counted": [1, 1]}, "no_result_doubled"),
        ({"calls": [(1, 4711), (1, 4711)]}, "only_idempotent_tasks_run_again"),
        ({"cut_short": {4712}}, "a_task_is_only_lost_with_its_worker"),
        ({"calls": [], "cut_short": set()}, "a_task_is_only_lost_with_its_worker"),
    ],
)
def test_the_checker_names_each_violation(change, rule):
    assert violations(RIGHT) == {}
    assert violations(replace(RIGHT, **change)).keys() == {rule}
