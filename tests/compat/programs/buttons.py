"""Do what a button of the dashboard does. The arguments are "retry" or "discard", and a delivery's id."""

import asyncio
import os
import sys
from importlib import import_module
from importlib.util import find_spec

from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient

CORE = "receiver.core" if find_spec("receiver.core") else "receiver"


async def press(button, delivery_id):
    change = getattr(import_module(f"{CORE}.repair.results"), f"{button}_results")
    async with (
        OrbitClient.from_environment(os.environ) as client,
        LanePool(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"]), 2, name="buttons") as lanes,
    ):
        scope = {"consumer_name": "task-result-view", "queue_id": client.credentials.queue_id}
        quarantine = import_module(f"{CORE}.quarantine.rows").Quarantine(lanes, **scope)
        assert await change(client, os.environ["ORBIT_SUBSCRIPTION_ID"], quarantine, [delivery_id]) == {delivery_id}


asyncio.run(press(*sys.argv[1:]))
