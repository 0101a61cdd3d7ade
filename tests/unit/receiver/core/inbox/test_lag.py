"""Which type of task is named as the cause of a lag."""

from receiver.core.inbox.lag import OTHER_SESSION, LagCause, LagMeter

QUICK, SLOW = LagCause("quick", "shop.py:1"), LagCause("slow", "shop.py:9")


def busy_meter():
    meter = LagMeter()
    meter.note_arrival(100, was_empty=True)
    return meter


def test_the_time_before_the_receiver_got_busy_is_no_lag():
    assert busy_meter().read(3600, QUICK, 0, 102).seconds == 2


def test_a_call_that_still_runs_is_the_cause():
    meter = busy_meter()
    meter.note_time(QUICK, 0.3, 101)
    assert meter.read(5, SLOW, 4, 105).cause == SLOW


def test_a_quick_function_is_not_blamed_between_two_waits_for_a_lock():
    meter = busy_meter()
    meter.note_time(OTHER_SESSION, 2, 102)
    meter.note_time(OTHER_SESSION, 2, 104)
    assert [meter.read(5, QUICK, running_s, 105).cause for running_s in (0.5, 2)] == [OTHER_SESSION] * 2


def test_an_earlier_cause_fades():
    meter = busy_meter()
    meter.note_time(OTHER_SESSION, 60, 160)
    for now in range(161, 180):
        meter.note_time(SLOW, 1, now)
        lag = meter.read(60, SLOW, 0, now)
    assert lag.cause == SLOW
