"""The numbers of events of very many tasks are compared in a little memory, and a single wrong one is noticed."""

from __future__ import annotations

import random

import pytest

from receiver.core.repair.verify.examine import BUCKETS, CountBalance
from tests.support.wire.events import an_id

TASKS = [an_id(number, kind="c") for number in range(2 * BUCKETS)]
"""So many that most places have several."""


@pytest.mark.long
def test_the_order_does_not_matter_and_every_wrong_number_is_noticed() -> None:
    chance = random.Random(1)
    balance = CountBalance()
    numbers = {task_id: chance.randrange(1, 4) for task_id in TASKS}
    for task_id, number in numbers.items():
        balance.add(task_id, -number)
    assert not balance.all_fit()
    events = [task_id for task_id, number in numbers.items() for _ in range(number)]
    chance.shuffle(events)
    for task_id in events:
        balance.add(task_id, 1)
    assert balance.all_fit()

    # One view counts too many and another too few.
    wrong = chance.sample(TASKS, 2)
    for task_id, times in zip(wrong, (1, -1), strict=True):
        balance.add(task_id, times)
    assert not balance.all_fit()
    assert not any(balance.fits(task_id) for task_id in wrong)
    assert sum(not balance.fits(task_id) for task_id in TASKS) < 30


@pytest.mark.parametrize("times", [1, -1, 2**40])
def test_one_task_alone_never_fits_with_a_wrong_number(times: int) -> None:
    balance = CountBalance()
    for task_id in TASKS[:1000]:
        balance.add(task_id, times)
        assert not balance.fits(task_id)
        balance.add(task_id, -times)
        assert balance.fits(task_id)
    assert balance.all_fit()
