"""`make chaos HANDLER=imports` with every fault once, and the proofs that its checker can fail."""

import pytest

from tests.support.chaos.imports.faults import CATALOGUE
from tests.support.chaos.imports.run import chaos, violations
from tests.support.chaos.imports.world import STEPS
from tests.support.django_once.site import rows_of_import

ROWS = rows_of_import(STEPS)


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_whatever_fails_each_row_of_an_import_is_there_once(tmp_path):
    run = await chaos(1, 0, tmp_path, print)
    print(run.summary())

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {planned.name for planned in run.planned} == CATALOGUE.keys()
    assert run.resumed >= 6  # so many faults take the worker from their own import


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_a_run_finds_the_doubled_rows_of_a_plain_transaction(tmp_path):
    run = await chaos(1, 0, tmp_path, print, only="just after a COMMIT", mutant=True)
    print(run.summary())

    assert (run.fired, run.violations.keys()) == (1, {"no_row_doubled"})


@pytest.mark.parametrize(
    ("rows", "rules"),
    [
        (ROWS, set()),
        (ROWS[:-1], {"no_row_missing"}),
        ([*ROWS, ROWS[7]], {"no_row_doubled"}),
        ([(-1, 0), *ROWS[1:]], {"no_row_missing", "no_row_doubled"}),
    ],
)
def test_the_checker_names_each_violation(rows, rules):
    assert violations({"right": ROWS, "other": rows}).keys() == rules
