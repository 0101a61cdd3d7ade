"""What retention and `prune` need before they delete anything."""

import pytest

from orbit.runtime.settings import SettingsError
from receiver.core.repair import RepairRefused
from receiver.core.retention.horizon import read_horizon
from receiver.core.retention.requirements import check_requirements, find_unmet_requirements


async def unmet(history):
    found = await find_unmet_requirements(history.client, history.receiver.lane(history.receiver.dsns.admin))
    return [requirement.what for requirement in found]


async def test_a_missing_permission_is_named(history, credentials):
    limit = "UPDATE credentials SET permissions = 'events:read queues:manage' WHERE credential_id = %s"
    await history.in_orbit(limit, credentials["credential_id"])
    assert ["tasks:read" in what for what in await unmet(history)] == [True]


async def test_an_account_that_cannot_delete_is_refused(history):
    with pytest.raises(SettingsError, match="GRANT DELETE"):
        await check_requirements(history.client, history.receiver.lane())


async def test_the_horizon_has_what_orbit_can_still_deliver(history):
    await history.result()
    expired = await history.result("EXPIRED")
    horizon = await read_horizon(history.client)
    assert (horizon.leased_or_expired, horizon.pending, horizon.paused) == ({expired.event_id}, None, ())


async def test_the_horizon_names_a_paused_subscription(history):
    await history.result("PENDING")
    await history.client.pause_subscription(history.subscription_id)
    assert [paused for paused, _ in (await read_horizon(history.client)).paused] == [history.subscription_id]


async def test_there_is_no_horizon_without_a_subscription(history):
    await history.in_orbit("DELETE FROM subscriptions WHERE subscription_id = %s", history.subscription_id)
    with pytest.raises(RepairRefused):
        await read_horizon(history.client)


async def test_a_closed_subscription_holds_nothing_back(history):
    event = await history.result()
    await history.client.close_subscription(history.subscription_id)
    await history.in_orbit("UPDATE deliveries SET state = 'PENDING' WHERE event_id = %s", event.event_id)
    assert (await read_horizon(history.client)).pending is None
