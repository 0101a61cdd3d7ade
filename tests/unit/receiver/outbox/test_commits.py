"""Which transaction a server commits next."""

import pytest

from receiver.outbox.commits import GtidPosition


@pytest.mark.parametrize(
    ("executed", "number"),
    [
        ("", 1),
        ("own:1", 2),
        ("other:1-99,\nown:1-41", 42),
        ("other:1-99", 1),
        ("own:1-5:7-9", 6),
        ("own:3-9", 1),
        ("own:1-5:tag:1-9", 6),
        ("own:tag:1-9", 1),
    ],
)
def test_the_next_number_is_the_first_that_the_server_has_not_used(executed, number):
    assert GtidPosition("ON", "own", executed).number == number


@pytest.mark.parametrize(
    ("now", "follows"),
    [
        (GtidPosition("ON", "own", "own:1-7"), True),
        (GtidPosition("ON", "own", "other:1,own:1-5"), False),
        (GtidPosition("ON", "other", "other:1-9,own:1-7"), False),
        (GtidPosition("OFF_PERMISSIVE", "own", "own:1-7"), False),
        (GtidPosition("ON", "own", "own:1"), False),
    ],
)
def test_only_a_further_transaction_of_the_same_server_confirms_a_prediction(now, follows):
    assert now.follows(GtidPosition("ON", "own", "own:1-5")) is follows
