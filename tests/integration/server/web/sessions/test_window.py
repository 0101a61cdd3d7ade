"""A connected consumer follows changes of its subscription's window."""

import json

from orbit.protocol.limits import Limits
from tests.support.platform.nodes import running_node
from tests.support.platform.rows import rows
from tests.support.wire.events_client import EventsClient


async def test_a_window_grows_and_shrinks_below_what_is_in_use(node, api, credentials):
    made = (await api.subscribe(event_types=["task.submitted"], window=1)).json()["subscription_id"]
    url = f"/v1/subscriptions/{made}"

    async def change(window):
        return await api.http.put(f"{url}/window", json={"window": window})

    async def states():
        for _ in range(2):  # the second answer waits for the claim that the first has started
            await consumer.capacity(8)
        return [one["state"] for one in (await api.http.get(f"{url}/deliveries")).json()["deliveries"]]

    for _ in range(5):
        await api.submit()
    async with EventsClient.open(node.base_url, credentials["token"], made) as consumer:
        assert await states() == ["LEASED"] + ["PENDING"] * 4
        assert (await change(3)).json()["window"] == 3
        held = [await consumer.delivery() for _ in range(3)]

        assert (await change(1)).json() == (await change(1)).json()
        await consumer.ack(held[0].proof, held[1].proof)
        assert await states() == ["ACKED", "ACKED", "LEASED", "PENDING", "PENDING"]
        await consumer.ack(held[2].proof)
        await consumer.delivery()
        assert await states() == ["ACKED"] * 3 + ["LEASED", "PENDING"]

    for wrong in (0, 1001, "7", None):
        assert (await change(wrong)).status_code == 400
    noted = await rows(node, f"SELECT details FROM audit WHERE object_id = '{made}' ORDER BY audit_no")
    assert [json.loads(one) for (one,) in noted] == [{"before": 1, "window": 3}, {"before": 3, "window": 1}]


async def test_a_consumer_on_another_node_gets_the_new_places(platform_dsn, api, credentials):
    made = (await api.subscribe(event_types=["task.submitted"], window=1)).json()["subscription_id"]
    for _ in range(2):
        await api.submit()
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=0.05)) as other,
        EventsClient.open(other.base_url, credentials["token"], made) as consumer,
    ):
        for _ in range(2):
            await consumer.capacity(8)
        first = await consumer.delivery()
        await api.http.put(f"/v1/subscriptions/{made}/window", json={"window": 2})
        assert (await consumer.delivery()).proof.delivery_id != first.proof.delivery_id
