"""When the action of a throttle is called."""

from orbit.runtime.throttle import BATCH_S, Throttle
from tests.support.timeouts import fast_forward


async def test_the_first_request_acts_at_once_and_the_following_ones_together(monkeypatch):
    monkeypatch.setattr("orbit.runtime.throttle.BATCH_S", group_s := 1000 * BATCH_S)
    called = []
    throttle = Throttle(called.append)
    for key in "aaab":
        throttle.request(key)
    assert called == ["a", "b"]

    await fast_forward(group_s)
    assert called == ["a", "b", "a"]
    assert (throttle.holds("a"), throttle.holds("b")) == (True, False)

    await fast_forward(group_s)
    assert called == ["a", "b", "a"]
    assert not throttle.holds("a")


async def test_work_that_the_caller_has_done_begins_the_wait_and_forgets_no_request():
    called = []
    throttle = Throttle(called.append)
    throttle.hold("a")
    throttle.request("a")
    throttle.hold("a")
    assert called == []

    await fast_forward(BATCH_S)
    assert called == ["a"]
