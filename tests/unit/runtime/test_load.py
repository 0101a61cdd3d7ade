"""Waits grow with the time that a load has lasted, and end with it."""

import pytest

from orbit.runtime.load import SHARE, AdaptiveDelay


@pytest.mark.parametrize(
    ("rounds", "wait_s"),
    [
        pytest.param({1: False, 2: False}, 0, id="idle"),
        pytest.param({1: False, 50: True}, 0, id="the load has just begun"),
        pytest.param({1: True, 2: True, 3: True}, 2 * SHARE, id="it lasts"),
        pytest.param({1: True, 500: True}, 10, id="it lasts long"),
        pytest.param({1: True, 500: True, 501: False}, 0, id="it has ended"),
        pytest.param({1: True, 500: False, 501: True, 502: True}, SHARE, id="it has begun again"),
    ],
)
def test_the_wait_after_some_rounds(rounds, wait_s):
    delay = AdaptiveDelay(longest_s=10)
    for now, loaded in rounds.items():
        delay.note(now, loaded=loaded)
    assert delay.wait_s == pytest.approx(wait_s)
