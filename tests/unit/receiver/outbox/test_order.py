"""How late a waiting row is while the relay sends others."""
# ruff: noqa: DTZ001, DTZ901 - the columns have no zone

from datetime import datetime, timedelta

import pytest

from orbit.sdk.submission import task_of
from receiver.core.records.outbox.order import head_start_s, lateness

WRITTEN = datetime(2030, 1, 1)
NOW = WRITTEN + timedelta(seconds=600)


def late_s(due_at):
    return lateness(WRITTEN, due_at, NOW, sent_at=NOW, lease_s=15).total_seconds()


@pytest.mark.parametrize("priority", [0, 4, 9])
@pytest.mark.parametrize(("delay_s", "expected"), [(0, 600), (2, 598), (599, 1), (3_599.5, 0), (3_600, 0), (1e8, 0)])
def test_a_task_is_late_from_the_end_of_its_delay(priority, delay_s, expected):
    task = task_of("0" * 32, "remind", {}, priority=priority, delay_s=delay_s)
    assert late_s(WRITTEN - timedelta(seconds=head_start_s(task, WRITTEN))) == expected


@pytest.mark.parametrize(
    "due_at",
    [WRITTEN, WRITTEN - timedelta(days=9), WRITTEN + timedelta(seconds=30), datetime.min, datetime.max],
    ids=["earlier release", "earlier release with a priority", "tried before", "edited", "edited to never"],
)
def test_any_other_row_is_late_by_its_age(due_at):
    assert late_s(due_at) == 600
