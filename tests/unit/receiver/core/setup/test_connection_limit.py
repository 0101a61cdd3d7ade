"""How a worker divides its connections, and when its account has too few."""

import pytest

from receiver.core.config.connections import count_node_connections
from receiver.core.setup.connections import advice_for_limit


def test_a_higher_limit_takes_nothing_from_the_node_or_the_receiver():
    shares = [(count_node_connections(most), most - count_node_connections(most)) for most in range(4, 30)]
    assert (shares[0], shares[16 - 4]) == ((2, 2), (7, 9))
    for side in zip(*shares, strict=True):
        assert list(side) == sorted(side)


@pytest.mark.parametrize(
    ("limit", "own", "slots", "chosen", "named"),
    [
        (0, 16, 2, False, None),
        (10, 16, 2, False, "RECEIVER_MAX_CONNECTIONS=4"),
        (10, 4, 2, True, None),
        (10, 9, 2, True, "RECEIVER_MAX_CONNECTIONS=4"),
        (10, 4, 8, True, "concurrency"),
        (30, 16, 2, False, "RECEIVER_MAX_CONNECTIONS=12"),
        (30, 16, 2, True, None),
        (50, 16, 2, False, None),
    ],
)
def test_the_advice(limit, own, slots, chosen, named):
    found = advice_for_limit(limit, own, slots, fewest=4, chosen=chosen)
    assert found is None if named is None else named in found
