"""Bring tasks and deliveries into every state, and die with open leases.

It prints the receiver's subscription, and waits for the end of stdin before it takes these leases, because they expire.
"""

import asyncio
import os
import sys
from urllib.parse import unquote, urlsplit

import pymysql
from msgspec import Raw

from orbit import sdk

if hasattr(sdk, "SubmitTask"):
    http = sdk
else:
    from orbit.protocol import http_v1 as http

key = sdk.new_worker_message_id
RESULTS = [http.EventType[name] for name in ("SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW")]


def end_leases(subscription):
    """Spare the wait for the end of the leases. The node still changes the state."""
    dsn = urlsplit(os.environ["ORBIT_MYSQL_DSN"])
    with pymysql.connect(
        host=dsn.hostname, port=dsn.port, user=dsn.username, password=unquote(dsn.password), database=dsn.path[1:]
    ) as database:
        database.cursor().execute(
            "UPDATE deliveries SET lease_until = UTC_TIMESTAMP() WHERE state = 'LEASED' AND subscription_id = %s",
            [subscription],
        )
        database.commit()


async def main():
    client = sdk.OrbitClient.from_environment(os.environ)
    queue = client.credentials.queue_id
    versions = {"handler_version": "v1", "payload_version": "v1"}

    async def subscribe(**options):
        request = http.CreateSubscription(queue_id=queue, event_types=RESULTS, **options)
        return (await client.create_subscription(key(), request)).subscription_id

    async def submit(handler):
        task = http.SubmitTask(queue_id=queue, handler=handler, payload=Raw('{"text":"结果"}'.encode()), **versions)
        return (await client.submit_task(key(), task)).task.task_id

    async def deliveries(subscription, state):
        while True:
            found = [one for one in (await client.list_deliveries(subscription)).deliveries if one.state == state]
            if len(found) > 1:
                return found
            await asyncio.sleep(0.05)

    async def hold(_):
        await asyncio.Event().wait()

    await subscribe()  # nobody consumes it
    pending, expired, leased = await subscribe(), await subscribe(attempt_budget=1), await subscribe()
    await submit("nobody")
    await client.cancel_task(cancelled := await submit("nobody"))
    await client.cancel_task((await client.retry_task(key(), cancelled)).task.task_id)
    worker = await client.dial_worker(
        sdk.new_worker_registration(queue, 8, [sdk.Capability(handler="fill", **versions)])
    )
    await worker.capacity(key(), sequence=1, capacity=8, drain=False)
    for state in ("SUCCEEDED", "FAILED", "UNKNOWN", "RUNNING", "LEASED"):
        if state == "RUNNING":
            print(pending, flush=True)
            await asyncio.to_thread(sys.stdin.read)
        await submit("fill")
        attempt = (await worker.next_assignment()).attempt
        if state != "LEASED":
            await worker.start(key(), attempt)
        if state not in {"LEASED", "RUNNING"}:
            report = {"result": '{"n":12345678901234567890.10}'} if state == "SUCCEEDED" else {"error_code": "BROKEN"}
            await worker.finish(key(), sdk.Finish(attempt=attempt, outcome=sdk.Outcome(state), **report))
    async with asyncio.TaskGroup() as group:
        group.create_task(sdk.EventConsumer(client, expired, hold).run())
        group.create_task(sdk.EventConsumer(client, leased, hold).run())
        await deliveries(expired, "LEASED")
        end_leases(expired)
        given_up = await deliveries(expired, "EXPIRED")
        if hasattr(client, "discard_delivery"):
            await client.discard_delivery(given_up[0].delivery_id)
        await deliveries(leased, "LEASED")
        print(*http.TaskState, flush=True)
        print(*http.DeliveryState, flush=True)
        os._exit(0)


asyncio.run(asyncio.wait_for(main(), 240))
