"""Consume with today's SDK. Without a subscription, make one with two events, and delay both. Print what happened."""

import asyncio
import json
import os
import sys

from orbit.sdk import CreateSubscription, EventConsumer, EventType, HTTPError, OrbitClient, RetryLater


async def main(subscription=None):
    async with OrbitClient.from_environment(os.environ) as client, asyncio.timeout(60):
        fresh, seen = subscription is None, []
        if fresh:
            wanted = CreateSubscription(queue_id=client.credentials.queue_id, event_types=[EventType.SUBMITTED])
            subscription = (await client.create_subscription("delays", wanted)).subscription_id
            for key in ("started", "unstarted"):
                await client.submit("none", {}, key=key)

        async def handler(delivery):
            seen.append(delivery.attempt)
            if delivery.epoch == 1:
                raise RetryLater(3_600, started=len(seen) == 1, cause="broken")

        consumer = EventConsumer(client, subscription, handler, concurrency=1)
        running = asyncio.create_task(consumer.run())
        await consumer.until(lambda counts: (counts.failed + counts.released if fresh else counts.acknowledged) >= 2)
        await consumer.stop(30)
        await running
        try:
            failures = [one.waiting for one in (await client.list_failures(subscription)).causes]
        except HTTPError as error:
            failures = error.status
        counts = consumer.counts
        print(json.dumps({"subscription": subscription, "seen": seen, "failures": failures, "lost": counts.reconnects}))


asyncio.run(main(*sys.argv[1:]))
