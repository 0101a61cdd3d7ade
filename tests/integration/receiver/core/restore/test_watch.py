"""The rounds of a running receiver's check for lost results."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from receiver import Receiver
from receiver.core.restore import watch
from receiver.core.restore.loss import LossCheck
from receiver.core.restore.watch import LossWatch
from tests.support.processes.waiting import DEADLINE_S, eventually, until


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr(watch, "EVERY_S", 0.01)


@pytest.fixture
def log():
    with capture_logs() as lines:
        yield lambda: [line["event"] for line in lines if line["event"] != "request"]  # those are the node's


@asynccontextmanager
async def watching(history, repair=None, **options):
    check = LossCheck(history.client, history.lanes, history.scope, history.subscription_id)
    started = LossWatch(check, repair, **options)
    try:
        await asyncio.wait_for(started.start(), DEADLINE_S)
        yield started
    finally:
        await asyncio.wait_for(started.close(), DEADLINE_S)


class Rounds(list):
    async def __call__(self):
        self.append(None)

    async def pass_by(self):
        before = len(self)
        await until(lambda: len(self) > before + 2)


async def test_a_loss_is_logged_once(history, log):
    await history.result()
    async with watching(history, before=(rounds := Rounds())) as started:
        await rounds.pass_by()
    assert (started.missing, log()) == (1, ["events missing"])


async def test_the_start_waits_for_a_repair(history, log):
    lost = await history.result()
    async with watching(history, lambda: history.store(lost), in_order=True) as started:
        assert (started.missing, log()) == (0, ["events missing", "missing events are back"])


async def test_without_an_order_the_start_waits_for_no_repair(history):
    await history.result()
    async with watching(history, asyncio.Event().wait) as started:
        assert (started.missing, started.holds_back) == (1, None)


async def test_a_check_that_fails_holds_deliveries_back_until_one_passes(history):
    errors = [LookupError()]

    async def before():
        if errors:
            raise errors[0]

    async with watching(history, before=before, in_order=True) as started:
        assert started.holds_back
        errors.clear()
        await until(lambda: not started.holds_back)


async def test_a_result_that_a_replay_has_refused_holds_nothing_back(history):
    refused, untried = await history.result(), await history.result()
    await history.refuse(refused, refused.event_id)
    async with watching(history, in_order=True) as started:
        assert started.holds_back
        await history.store(untried)
        await until(lambda: not started.holds_back)
        assert started.missing == 1


async def test_a_loss_that_is_given_up_holds_nothing_back(history):
    await history.result()
    check = LossCheck(history.client, history.lanes, history.scope, history.subscription_id)
    async with watching(history, in_order=True) as started:
        assert started.holds_back
        assert [await check.give_up_missing() for _ in range(2)] == [1, 0]
        await until(lambda: not (started.holds_back or started.missing or started.lost_for_good))


async def test_with_automatic_replays_a_loss_for_good_holds_nothing_back(history):
    await history.result()
    await history.remove_in_orbit()
    async with watching(history, Rounds(), in_order=True) as started:
        assert (started.lost_for_good, started.holds_back) == (1, None)


async def test_a_complete_check_is_announced(history):
    await history.stored()
    announced = []
    async with watching(history, on_complete=lambda: announced.append("complete")):
        assert announced


async def test_a_loss_is_announced(history):
    await history.result()
    async with watching(history, on_loss=(losses := Rounds())):
        assert losses


async def test_a_loss_for_good_is_logged_once(history, log):
    await history.result()
    await history.remove_in_orbit()
    async with watching(history, before=(rounds := Rounds())) as started:
        await rounds.pass_by()
    assert (started.lost_for_good, log()) == (1, ["events lost for good"])


async def test_a_failing_round_is_logged_once(history, log):
    rounds = Rounds()

    async def fail():
        await rounds()
        raise LookupError

    async with watching(history, before=fail):
        await rounds.pass_by()
    assert log() == ["missing events not checked"]


async def test_a_running_receiver_pauses_when_its_inbox_goes_back_alone(history, log):
    await history.with_handler()
    await history.stored()
    async with Receiver(variables=history.variables | {"RECEIVER_AUTO_REPLAY": "1"}):
        await history.sql("DELETE FROM receiver_inbox")
        await eventually(lambda: history.sql("SELECT 1 FROM 0_receiver_fence WHERE paused"))
        await until(lambda: "database unavailable" in log())
    assert await history.orders() == {}


async def test_an_idle_receiver_pauses_after_a_rename(history, log):
    await history.with_handler()
    async with Receiver(variables=history.variables):
        assert (await history.run("bind", RECEIVER_NAME="new")).code == 0
        await until(lambda: "database unavailable" in log())


async def test_an_idle_receiver_pauses_when_the_fence_goes_back(history):
    await history.with_handler()
    async with Receiver(variables=history.variables):
        await history.sql("UPDATE 0_receiver_fence SET raised_at = '2020-01-01'")
        assert await eventually(lambda: history.sql("SELECT 1 FROM 0_receiver_fence WHERE paused"))
