"""What a receiver and `status` read does not grow with the results that were discarded."""

import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import DeliveryState, HTTPError, OrbitClient
from receiver.cli.commands.status import collect_status
from receiver.core.quarantine.rows import Quarantine
from receiver.core.restore.deliveries import discarded_in_orbit
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.settings import load_consume_settings
from tests.integration.receiver.core.commands.test_rows_examined import examined
from tests.integration.receiver.core.quarantine.test_rows import conflict
from tests.support.database import admin
from tests.support.receiver.fixtures.process import cancelled_task

SIZES = (2500, 7500)


def numbers(first, end):
    """Return a table `n` with the ids `id`."""
    digits = "(VALUES ROW(0), ROW(1), ROW(2), ROW(3), ROW(4), ROW(5), ROW(6), ROW(7), ROW(8), ROW(9))"
    places = ", ".join(f"{digits} AS d{place} (d)" for place in range(5))
    number = " + ".join(f"d{place}.d * {10**place}" for place in range(5))
    chosen = f"{number} BETWEEN {first} AND {end - 1}"
    return f"(SELECT LEFT(SHA2({number}, 256), 32) AS id FROM {places} WHERE {chosen}) AS n"


async def discard(receiver, platform_dsn, settings, first, end):
    """Add results that are discarded on both sides, as every release since 0.3.0 stores them."""
    await receiver.sql(
        "INSERT INTO receiver_quarantine SELECT %s, %s, id, 'invalid', '', REVERSE(id), id, '{}', '', NULL, NULL, 1,"
        f" NOW(), NOW(), NOW() FROM {numbers(first, end)}",
        settings.consumer_name,
        settings.credentials.queue_id,
    )
    await admin.sql(
        platform_dsn,
        "INSERT INTO deliveries (delivery_id, subscription_id, event_id, state, attempts, attempt_budget, epoch,"
        " created_at, updated_at) SELECT CONCAT(LEFT(%s, 16), LEFT(id, 16)), %s, id, 'DISCARDED', 1, 1, 1, NOW(), NOW()"
        f" FROM {numbers(first, end)}",
        settings.subscription_id[::-1],
        settings.subscription_id,
    )


@pytest.mark.long
async def test_discarded_results_cost_nothing(receiver, variables, platform_dsn):
    settings, lane = load_consume_settings(variables), receiver.lane()
    quarantine, ids = Quarantine(lane, **settings.scope), [new_id() for _ in range(300)]
    await quarantine.keep(conflict(1))
    calls = {
        "storing": lambda: quarantine.discarded_among(ids[:10]),
        "replay and loss check": lambda: read_exemptions(lane, settings.scope, ["earlier"], ids),
        "metrics and early retries": quarantine.open_delivery_ids,
        "page": lambda: quarantine.list_open(20),
        "search": lambda: quarantine.search(ids[0], "order-1"),
        "list": quarantine.list_entries,
        "refusing": lambda: quarantine.keep(conflict(len(counted) + 2)),
        "status": lambda: collect_status(settings, None),
    }
    counted = []
    for first, end in zip((0, *SIZES), SIZES, strict=False):
        await discard(receiver, platform_dsn, settings, first, end)
        counts = {}
        for name, call in calls.items():
            async with examined(receiver.dsns.admin, counts, name, (" receiver_quarantine",)):
                await call()
        async with examined(platform_dsn, counts, "status in Orbit", (" deliveries",)):
            assert (await collect_status(settings, None))["quarantined"] == len(counted) + 2
        counted.append(counts)
    print(counted)
    small, large = counted
    # The second round also has one more open entry, which `status` reads in several queries.
    assert all(0 < large[name] <= small[name] + 50 for name in small), str(counted)


async def test_orbit_lists_only_the_deliveries_that_are_asked_for(variables, api, platform_dsn):
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    for _ in range(3):
        await cancelled_task(api)
    async with OrbitClient.from_environment(variables) as client:
        ids = [one.delivery_id for one in (await client.list_deliveries(subscription_id)).deliveries]
        await admin.sql(platform_dsn, "UPDATE deliveries SET state = 'DISCARDED' WHERE delivery_id IN %s", ids[:2])
        first = await client.list_deliveries(subscription_id, ids=ids[1:], limit=1)
        second = await client.list_deliveries(subscription_id, ids=ids[1:], after=first.next)
        assert [(one.delivery_id, one.state) for one in (*first.deliveries, *second.deliveries)] == [
            (ids[1], DeliveryState.DISCARDED),
            (ids[2], DeliveryState.PENDING),
        ]
        among = [*(new_id() for _ in range(250)), *ids[1:]]
        assert await discarded_in_orbit(client, subscription_id, among) == {ids[1]}
        with pytest.raises(HTTPError, match="INVALID_ARGUMENT"):
            await client.list_deliveries(subscription_id, ids=among[:101])
