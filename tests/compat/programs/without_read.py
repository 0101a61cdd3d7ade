"""Submit, repeat, cancel and retry a task, and print the payload of each answer."""

import asyncio
import os

from msgspec import Raw

from orbit import sdk

if hasattr(sdk, "SubmitTask"):
    http = sdk
else:
    from orbit.protocol import http_v1 as http


async def main():
    async with sdk.OrbitClient.from_environment(os.environ) as client:
        versions = {"handler_version": "v1", "payload_version": "v1"}
        task = http.SubmitTask(queue_id=client.credentials.queue_id, handler="h", payload=Raw(b"17"), **versions)
        answers = [(await client.submit_task("order", task)).task for _ in range(2)]
        task_id = answers[0].task_id
        answers.append(await client.cancel_task(task_id))
        answers.append((await client.retry_task("again", task_id)).task)
    print(*(bytes(one.payload).decode() for one in answers))


asyncio.run(main())
