"""Which acknowledged results count as missing, and which as lost for good."""

from datetime import timedelta

import pytest

from orbit.sdk import HTTPError
from receiver.core.config.retention import Retention
from receiver.core.restore import deliveries
from receiver.core.restore.fence import Fence
from receiver.core.restore.loss import LossCheck
from receiver.core.retention.retention import RetentionJob


@pytest.fixture
def check(history):
    return LossCheck(history.client, history.lanes, history.scope, history.subscription_id)


async def test_a_checkpoint_is_not_trusted_after_a_restore_of_the_inbox_alone(history, check):
    event = await history.stored()
    assert await check.find_missing(advance=True) == []
    await history.sql("DELETE FROM receiver_inbox")
    assert await check.find_missing() == [event.event_id]


async def test_a_checkpoint_does_not_pass_a_missing_result(history, check):
    lost = await history.result()
    await history.stored()
    assert [await check.find_missing(advance=True) for _ in range(2)] == [[lost.event_id]] * 2


async def test_a_stored_result_is_found_behind_many_unacknowledged_ones(history, check):
    for state in ("ACKED", *["PENDING"] * 4, "ACKED"):
        await history.stored(state)
    assert await check.find_missing() == []


async def test_a_look_writes_no_checkpoint(history, check):
    await history.stored()
    assert await check.find_missing() == []
    assert await history.sql("SELECT name FROM receiver_state") == []


async def test_an_unknown_subscription_is_not_blamed_on_the_node(history):
    with pytest.raises(HTTPError):
        await LossCheck(history.client, history.lanes, history.scope, "0" * 32).find_missing()


async def test_a_result_under_an_earlier_name_is_not_missing(history):
    await history.with_handler()
    await history.run("bind")
    await history.stored()
    await history.run("bind", RECEIVER_NAME="new")
    scope = history.scope | {"consumer_name": "new"}
    assert await LossCheck(history.client, history.lanes, scope, history.subscription_id).find_missing() == []


async def test_a_recorded_loss_outlasts_a_prune(history, check):
    lost = await history.result()
    await history.remove_in_orbit()
    assert await check.permanent_losses.record() == [lost.event_id]
    await history.note_prune()
    assert await check.permanent_losses.find() == [lost.event_id]


async def test_a_loss_for_good_is_reported_until_it_is_dismissed(history):
    await history.result()
    await history.remove_in_orbit()
    answers = [await history.run(command) for command in ("verify --platform", "dismiss", "verify --platform")]
    assert ["not_compared" in answer.out for answer in answers] == [True, False, False]


async def test_all_pages_of_tried_deliveries_are_listed(history, monkeypatch):
    monkeypatch.setattr(deliveries, "PAGE_SIZE", 1)
    expired = {(await history.result("EXPIRED")).event_id for _ in range(2)}
    await history.result("PENDING")
    tried = await deliveries.list_tried_deliveries(history.client, history.subscription_id)
    assert {delivery.event_id for delivery in tried} == expired


async def test_a_submitted_task_that_orbit_lacks_is_reported(history):
    await history.add_to_outbox("lost", "submitted", "f" * 32)
    await history.add_to_outbox("known", "submitted", (await history.result("PENDING")).task_id)
    verified = await history.run("verify --platform --json")
    assert [(fault["problem"], fault["key"]) for fault in verified.objects if fault.get("key")] == [
        ("task_lost", "lost")
    ]


async def test_a_pruned_result_is_not_missing(history, check):
    await history.result()
    await history.note_prune()
    assert await check.find_missing() == []


async def test_a_result_that_retention_removes_during_the_check_is_exempt(history, check):
    event = await history.stored()
    nothing = Retention(finished=timedelta(0), failed=timedelta(0))
    await RetentionJob(history.client, history.lanes, history.settings, Fence(history.settings.scope).check).run_once(
        nothing
    )
    assert await check.find_exempt([event.event_id]) == {event.event_id}
