"""Without any fault, the queue wastes few calls and little time, and holds no lock for long."""

import pytest

from tests.support.simulation.grid import DAYS, measure


def marks_of(number):
    """The steps share no factor with the grid's dimensions, so each size has every value in many combinations."""
    if number % 37 == 0:
        return ()
    return pytest.mark.medium if number % 7 == 0 else pytest.mark.long


@pytest.mark.parametrize(
    "day", [pytest.param(day, id=str(day), marks=marks_of(number)) for number, day in enumerate(DAYS)]
)
def test_a_day_stays_within_its_bounds(day):
    assert [figure for figure in measure(day) if figure.measured > figure.bound] == []
