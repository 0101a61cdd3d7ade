"""Without any fault, the queue wastes few calls and little time, and holds no lock for long."""

import pytest

from tests.support.simulation.fleet import FLEET_DAYS
from tests.support.simulation.grid import DAYS, DAYS_OF_DUPLICATES, measure


def marks_of(number, day):
    """The steps share no factor with the grid's dimensions, so each size has every value in many combinations."""
    if number % 37 == 0:
        return ()
    return pytest.mark.medium if number % 7 == 0 else pytest.mark.long


@pytest.mark.parametrize(
    "day", [pytest.param(day, id=str(day), marks=marks_of(number, day)) for number, day in enumerate(DAYS)]
)
def test_a_day_stays_within_its_bounds(day):
    assert [figure for figure in measure(day) if figure.measured > figure.bound] == []


@pytest.mark.parametrize("day", DAYS_OF_DUPLICATES, ids=str)
def test_a_day_of_duplicates_stays_within_its_bounds(day):
    assert [figure for figure in day.measure() if figure.measured > figure.bound] == []


def marks_of_fleet(day):
    if (day.call_s, day.receivers, day.delivery_s) == (1, 4, 0.2):
        return ()
    return pytest.mark.medium if day.call_s == 3 and day.receivers in {1, 2, 8} else pytest.mark.long


@pytest.mark.parametrize("day", [pytest.param(day, id=str(day), marks=marks_of_fleet(day)) for day in FLEET_DAYS])
def test_several_receivers_come_close_to_their_limit(day):
    assert [figure for figure in day.measure() if figure.measured > figure.bound] == []
