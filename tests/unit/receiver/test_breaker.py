"""When a handler counts as broken for all events."""

from receiver.inbox.policy import IN_HAND_HANDLED
from receiver.observe.breaker import Breaker
from tests.support.wire.events import an_event


def test_only_events_that_have_not_failed_before_are_evidence():
    breaker = Breaker()
    for event in "ababab":
        breaker.failed(event, "KeyError")
    assert not breaker.spare(an_event(1), 2)
    breaker.failed("c", "KeyError")
    breaker.stored("a duplicate", handled=False)
    assert (breaker.failure, breaker.spare(an_event(1), 2)) == ("KeyError", True)

    breaker.stored("a good one", handled=True)
    for event in "abcabc":
        breaker.failed(event, "KeyError")
    assert (breaker.failure, breaker.spare(an_event(1), 2)) == (None, False)


def test_spared_events_leave_room_for_untried_ones_however_slowly_they_fail():
    breaker, events = Breaker(), [an_event(number) for number in range(IN_HAND_HANDLED)]

    def spared(attempt):
        return [one for one in events if not breaker.failed(one.event_id, "KeyError") and breaker.spare(one, attempt)]

    assert spared(1) == events[2:194]
    assert spared(1) == events[2:194]
    assert spared(2) == events
