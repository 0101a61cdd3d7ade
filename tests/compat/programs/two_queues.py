"""Submit a task to the queue name in the argument, and run a worker of two queue names until that task has ended."""

import asyncio
import os
import sys

from orbit.sdk import OrbitClient
from receiver import App

app = App()


@app.task("bulk", queue_name="bulk")
async def bulk():
    pass


@app.task("mail", queue_name="mail")
async def mail():
    pass


async def main(name):
    async with OrbitClient.from_environment(os.environ) as client, asyncio.timeout(60):
        running = asyncio.create_task(app.run(client))
        task = await (await client.submit(name, {})).wait()
        await app.stop()
        await running
    print(task.task_id)


asyncio.run(main(sys.argv[1]))
