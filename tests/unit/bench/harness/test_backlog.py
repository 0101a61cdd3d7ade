"""The rate at which a backlog is worked off."""

from bench.harness.backlog import sustained_rate


def test_a_slot_that_begins_late_does_not_lower_the_rate() -> None:
    early, late = [0, 500, 1000, 1500, 2000], [1000, 1500, 2000]
    assert sustained_rate([*early, *late], skipped=2) == 4
