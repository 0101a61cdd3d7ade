"""When a handler counts as broken for all events."""

from receiver.breaker import Breaker


def test_only_events_that_have_not_failed_before_are_evidence():
    breaker = Breaker()
    for event in "ababab":
        breaker.failed(event, "KeyError")
    assert not breaker.spares(2)
    breaker.failed("c", "KeyError")
    breaker.stored("a duplicate", handled=False)
    assert (breaker.failure, breaker.spares(2)) == ("KeyError", True)

    breaker.stored("a good one", handled=True)
    for event in "abcabc":
        breaker.failed(event, "KeyError")
    assert (breaker.failure, breaker.spares(2)) == (None, False)
