"""An operator's repairs of single results, while no receiver runs."""

import pytest

from orbit.sdk import HTTPError
from receiver.core.quarantine.rows import Quarantine
from receiver.core.repair.redelivery import grant_attempts
from receiver.core.repair.results import discard_results, retry_results


async def failed_in_orbit(history, state):
    """Return the event and the delivery of a failed result that the quarantine does not have."""
    event = await history.result(state)
    failure = "attempts = 1, epoch = 1, attempt_budget = IF(state = 'EXPIRED', 1, 5)"
    await history.in_orbit(f"UPDATE deliveries SET {failure} WHERE event_id = %s", event.event_id)
    return event, (await history.delivery_of(event))["delivery_id"]


async def press(button, history, delivery_id):
    quarantine = Quarantine(history.lanes, **history.scope)
    assert await button(history.client, history.subscription_id, quarantine, [delivery_id]) == {delivery_id}
    entry, _ = await quarantine.read(delivery_id)
    return entry


async def test_a_retry_gives_an_expired_result_one_attempt(history):
    event, delivery_id = await failed_in_orbit(history, "EXPIRED")
    entry = await press(retry_results, history, delivery_id)
    delivery = await history.delivery_of(event)
    assert (delivery["state"], delivery["attempt_budget"], entry.is_retry_awaited) == ("PENDING", 2, True)


async def test_a_retry_of_a_waiting_result_is_requested(history):
    _, delivery_id = await failed_in_orbit(history, "PENDING")
    assert (await press(retry_results, history, delivery_id)).is_retry_requested


async def test_a_retry_makes_no_failure_of_a_result_that_a_closing_has_missed(history):
    delivery = await history.delivery_of(await history.result("PENDING"))
    await history.client.close_subscription(history.subscription_id)
    quarantine = Quarantine(history.lanes, **history.scope)
    assert not await retry_results(history.client, history.subscription_id, quarantine, [delivery["delivery_id"]])
    assert await quarantine.list_entries() == []


async def test_a_discard_reaches_both_sides(history):
    event, delivery_id = await failed_in_orbit(history, "EXPIRED")
    entry = await press(discard_results, history, delivery_id)
    assert (entry.state, (await history.delivery_of(event))["state"]) == ("discarded", "DISCARDED")


@pytest.fixture
async def refused(history):
    """An acknowledged result for which the handler has failed in a replay."""
    await history.with_handler()
    event = await history.result()
    await history.sql("INSERT INTO broken (pattern) VALUES ('%%')")
    assert (await history.run("replay --missing")).code == 1
    return event


async def test_a_failed_retry_records_its_new_cause(history, refused):
    await history.sql("UPDATE broken SET other = 1")
    assert (await history.run("quarantine retry --all")).code == 1
    (entry,) = await Quarantine(history.lanes, **history.scope).list_entries()
    assert (entry.event_id, entry.detail.split()[0]) == (refused.event_id, "ValueError")


async def test_a_rename_takes_refused_results_along(history, refused):
    await history.run("bind", RECEIVER_NAME="new")
    listed = await history.run("quarantine list --json", RECEIVER_NAME="new")
    assert [entry["event_id"] for entry in listed.objects] == [refused.event_id]


async def test_a_retry_of_what_only_orbit_has_discarded_keeps_it_discarded(history):
    event, delivery_id = await failed_in_orbit(history, "DISCARDED")
    await history.refuse(event, delivery_id)
    entry = await press(retry_results, history, delivery_id)
    assert (entry.state, entry.is_retry_requested) == ("discarded", True)


async def test_a_grant_skips_a_result_that_has_not_expired(history):
    _, delivery_id = await failed_in_orbit(history, "ACKED")
    assert await grant_attempts(history.client, [delivery_id], 1) == 0


async def test_a_grant_for_an_unknown_delivery_fails(history):
    with pytest.raises(HTTPError):
        await grant_attempts(history.client, ["0" * 32], 1)


async def test_a_result_that_a_handler_has_refused_is_not_stored_without_one(history):
    event = await history.result("EXPIRED")
    await history.refuse(event, (await history.delivery_of(event))["delivery_id"])
    assert (await history.run("quarantine retry --all")).code != 0
    assert await history.viewed() == set()


@pytest.mark.parametrize(("state", "needs_retry"), [("PENDING", False), ("ACKED", True)])
async def test_redeliver_only_advises_a_retry_of_what_orbit_does_not_send(history, state, needs_retry):
    """Neither delivery is in the lists of tried ones, like one that changes its state while they are read."""
    event = await history.result(state)
    await history.refuse(event, (await history.delivery_of(event))["delivery_id"])
    said = (await history.run("quarantine redeliver")).said
    assert any("quarantine retry --all" in line for line in said) == needs_retry
