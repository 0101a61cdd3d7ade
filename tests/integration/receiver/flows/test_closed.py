"""A replay can bring the end of a chord's task before the chord's last members, or before the chord itself."""
# ruff: noqa: F811 - fixtures

import itertools

import pytest

from receiver.flows.outcome import MemberReport
from tests.integration.receiver.flows.test_races import chord, ending
from tests.support.receiver.fixtures.joins import flows  # noqa: F401 - a fixture

pytestmark = pytest.mark.older_mysql


async def test_a_chord_that_has_sent_its_callback_leaves_no_blocked_row(flows):
    lane = flows.lane()
    for order in itertools.permutations(range(3)):
        name = "".join(map(str, order))
        events = [
            ending(chords=[chord(name, 1)]),
            ending(members=[MemberReport(name, "a", True)]),
            ending(closed=[name]),
        ]
        for number in order:
            await flows.store(events[number], lane=lane)
        assert await flows.state(name) == ("waiting", "closed"), order
