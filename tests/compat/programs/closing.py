"""Create a subscription, always with the same operation key. Close it, and print its id."""

import asyncio
import os

from orbit.sdk import CreateSubscription, EventType, OrbitClient


async def main():
    async with OrbitClient.from_environment(os.environ) as client:
        request = CreateSubscription(queue_id=client.credentials.queue_id, event_types=[EventType.CANCELLED])
        subscription_id = (await client.create_subscription("audit", request)).subscription_id
        counted = await client.close_subscription(subscription_id, dry_run=True)
        assert (counted.given_up, counted.subscription.closed) == (0, False)
        assert (await client.close_subscription(subscription_id)).subscription.closed
    print(subscription_id)


asyncio.run(main())
