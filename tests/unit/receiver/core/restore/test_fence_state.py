"""What a process concludes from the fence's readings."""

from datetime import datetime, timedelta

import pytest

from receiver.core.records.fence import FenceReading
from receiver.core.restore.fence_state import FenceState


def reading(level, *, run="first", number=100, paused=False):
    return FenceReading(run, number, datetime.fromisoformat("2026-01-01") + timedelta(microseconds=level), paused)


SEEN = reading(10)


def after(*readings, access_denied=False):
    memory = FenceState(SEEN, access_denied=access_denied)
    for one in readings:
        memory.note(memory.seen, one)
    return memory


@pytest.mark.parametrize(
    "memory",
    [
        pytest.param(after(reading(10), reading(11)), id="raised"),
        pytest.param(after(reading(10, run="second")), id="restart"),
        pytest.param(after(reading(5, run="second"), reading(6, run="second")), id="failover to a replica that lags"),
        pytest.param(after(reading(10, run="second"), access_denied=True), id="restart with a wrong password"),
        pytest.param(
            after(reading(10), reading(5, run="second"), access_denied=True), id="failover after a wrong password"
        ),
    ],
)
def test_this_is_no_restore(memory):
    assert not memory.restoring


@pytest.mark.parametrize(
    "first",
    [
        pytest.param([reading(9)], id="lower"),
        pytest.param([None], id="missing"),
        pytest.param([reading(11, paused=True)], id="paused by another instance"),
    ],
)
@pytest.mark.parametrize("then", [reading(10), reading(5, run="third"), reading(10, run="third")])
def test_a_restore_lasts_whatever_dumps_and_restarts_follow(first, then):
    memory = after(*first, then)
    assert memory.restoring
    assert not memory.is_over(then, reading(1, number=1))


def test_a_fence_that_goes_back_after_a_failover_is_a_restore():
    assert after(reading(5, run="second"), reading(4, run="second")).restoring


def test_a_lower_fence_on_a_server_that_lacked_the_account_is_a_restore():
    assert after(reading(5, run="second"), access_denied=True).restoring


def test_an_instance_that_has_missed_the_restore_does_not_end_it_by_raising_the_fence():
    assert not after(None).is_over(reading(1000, run="second"), reading(1, number=1))


def test_a_lifted_pause_ends_it_also_after_a_restart():
    assert after(None, reading(10, paused=True)).is_over(reading(11, run="second"), None)


@pytest.mark.parametrize(
    ("now", "resumed", "over"),
    [
        pytest.param(reading(6), reading(6, number=101), True, id="after the last good reading"),
        pytest.param(reading(6, run="second"), reading(6, run="second", number=1), True, id="after a restart"),
        pytest.param(reading(6), reading(6, number=99), False, id="from the dump"),
        pytest.param(reading(6, run="second"), reading(6, number=101), False, id="from the dump of another run"),
        pytest.param(reading(6), reading(11, number=101), False, id="just before the dump"),
        pytest.param(reading(6, paused=True), reading(6, number=101), False, id="paused again"),
    ],
)
def test_only_a_replay_that_follows_the_dump_ends_it_however_low_the_fence_is(now, resumed, over):
    assert after(None).is_over(now, resumed) is over


@pytest.mark.parametrize(
    ("steps", "resumed", "is_restore"),
    [
        pytest.param([0], SEEN, True, id="on a server that had everything"),
        pytest.param([0], None, True, id="while receiver_state is empty"),
        pytest.param([], SEEN, False, id="from before the start"),
        pytest.param([0], reading(11, number=101), False, id="somebody is already replaying"),
        pytest.param([0, "failover"], SEEN, False, id="by a failover"),
        pytest.param([0, "failover", 10, 20], SEEN, False, id="acknowledged just after a failover"),
        pytest.param([0, "failover", 10, 600], SEEN, True, id="long after a failover"),
    ],
)
def test_a_loss_that_nothing_else_explains_is_a_restore(steps, resumed, is_restore):
    """A number among the steps is the time of a loss check that has found every event."""
    memory = after()
    for step in steps:
        if step == "failover":
            memory.note(memory.seen, reading(10, run="second"))
        else:
            memory.note_complete(step)
    memory.note_loss(resumed)
    assert memory.restoring is is_restore
