"""How many deliveries a receiver with four transactions holds, after it has worked at some speed."""

import pytest

from receiver.core.inbox.capacity import MAX_CAPACITY, Capacity


def work(capacity, *, at, for_s, each_s, events=1, full_batch=1):
    """Run four transactions side by side, again and again."""
    for number in range(round(for_s / each_s)):
        for _ in range(4):
            capacity.note(events, events / full_batch, at + number * each_s, at + (number + 1) * each_s)
    return capacity.deliveries


@pytest.mark.parametrize(("each_s", "deliveries"), [(3, 8), (1, 8), (0.1, 32), (0.01, 256), (0.001, MAX_CAPACITY)])
def test_it_follows_the_speed_of_single_calls(each_s, deliveries):
    assert work(Capacity(4), at=0, for_s=6, each_s=each_s) == deliveries


def test_it_has_room_for_larger_batches_than_have_run():
    assert work(Capacity(4), at=0, for_s=0.5, each_s=0.5, full_batch=16) == 2 * 4 * 16


def test_the_first_slow_transaction_ends_a_quick_past():
    capacity = Capacity(4)
    work(capacity, at=0, for_s=2, each_s=0.01, events=50, full_batch=50)
    capacity.note(1, 1, 2, 3)
    assert capacity.deliveries == 8


def test_one_slow_transaction_among_quick_ones_changes_nothing():
    capacity = Capacity(4)
    before = work(capacity, at=0, for_s=3, each_s=0.01)
    capacity.note(1, 1, 0, 3.01)
    assert capacity.deliveries == before


def test_idle_time_does_not_count():
    capacity = Capacity(4)
    before = work(capacity, at=0, for_s=2, each_s=0.01)
    assert work(capacity, at=3600, for_s=0.01, each_s=0.01) == before
