"""Which open deliveries a checkpoint names."""

import pytest

from orbit.protocol.http.acknowledged import Checkpoint
from orbit.server.decide.checkpoint import naming, resumed


@pytest.mark.parametrize(
    ("still_open", "mark", "expected"),
    [
        ([], None, ()),
        ([1, 3, 5, 7], None, (1, 3, 5, 7)),
        ([1, 3, 5, 7, 9], None, (1, 3, 5, 0)),
        ([3, 7, 9], 5, (3, 5, 0)),
        ([7, 9, 11, 13, 15], 5, (5, 0)),
    ],
)
def test_the_mark_is_the_first_open_delivery_that_was_ever_left_out(still_open, mark, expected):
    assert naming(still_open, mark, 4) == expected


def test_a_checkpoint_returns_to_its_mark_when_half_of_its_names_are_enough():
    marked = Checkpoint(after=20, at_ms=7, open=(1, 3, 5, 0))
    assert resumed(marked, 3, 4) == marked
    assert resumed(marked, 2, 4) == Checkpoint(after=4, at_ms=7, open=(1, 3))


@pytest.mark.parametrize("named", [(), (1, 3), (0,), (0, 0), (21, 0)])
def test_other_lists_have_no_mark(named):
    checkpoint = Checkpoint(after=20, open=named)
    assert resumed(checkpoint, 0, 4) == checkpoint
