"""How many retries a claim may take."""

import pytest

from orbit.server.decide.claim import ANY_ROOM, RetryRoom, retries_allowed, retry_room, within
from orbit.server.decide.delivery import Phase


@pytest.mark.parametrize(
    ("capacity", "set_bytes", "held", "expected"),
    [
        (20, 0, [], 10),
        (1, 0, [], 1),
        (3, 0, [5], 1),
        (20, 0, [5] * 10, 0),
        (20, 0, [5] * 15, 0),
        (20, 100, [49], 9),
        (20, 100, [50], 0),
    ],
)
def test_retries_take_at_most_half_of_a_consumer(capacity, set_bytes, held, expected):
    assert retries_allowed(retry_room(capacity, set_bytes, held), {}, window=1000, others=0, entering=0) == expected


@pytest.mark.parametrize(
    ("window", "expired", "leased", "tried", "others", "entering", "expected"),
    [
        (10, 0, 0, 0, 0, 0, 5),
        (1, 0, 0, 0, 0, 0, 1),
        (10, 0, 3, 0, 0, 0, 2),
        (10, 0, 3, 0, 1, 1, 1),
        (10, 0, 0, 0, 7, 7, 0),
        (10, 6, 0, 0, 0, 0, 2),
        (10, 9, 0, 0, 0, 0, 1),
        (10, 10, 0, 0, 0, 0, 0),
        (10, 12, 0, 0, 0, 0, 0),
        (10, 0, 0, 8, 1, 0, 2),
        (10, 0, 0, 8, 1, 1, 1),
    ],
)
def test_retries_take_at_most_half_of_the_window(*, window, expired, leased, tried, others, entering, expected):
    places = {Phase.EXPIRED: expired, Phase.LEASED: leased, Phase.TRIED: tried}
    assert retries_allowed(ANY_ROOM, places, window=window, others=others, entering=entering) == expected


def test_the_other_deliveries_of_a_claim_count_against_the_consumer():
    assert retries_allowed(RetryRoom(10, 100), {}, window=1000, others=7, entering=7) == 3


@pytest.mark.parametrize(
    ("sizes", "others", "expected"),
    [([500], 0, 1), ([40, 40, 40, 40], 0, 3), ([50, 50, 1], 0, 2), ([90, 90, 90, 1], 3, 3), ([90, 20, 1], 1, 2)],
)
def test_only_retries_are_cut_off_by_their_size(sizes, others, expected):
    assert within(RetryRoom(10, 100), sizes, others) == expected
