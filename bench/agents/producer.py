"""Orbit's producer: an OrbitClient that submits tasks, and cancels or runs them."""

from __future__ import annotations

import asyncio
import os
import time
from typing import Any

from msgspec import Raw

from bench.harness.agent import serve
from bench.harness.work import side_by_side, timed
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import new_id
from orbit.sdk import OrbitClient, WorkerRunner


async def _do_nothing(_payload: dict[str, Any]) -> bool:
    return True


async def main() -> None:
    """Submit and cancel until stdin closes."""
    async with OrbitClient.from_environment(os.environ) as client:
        submitted: list[str] = []

        task = SubmitTask(
            queue_id=client.credentials.queue_id,
            handler="nobody",
            handler_version="v1",
            payload_version="v1",
            payload=Raw(b"{}"),
        )

        async def prepare_one(_: int) -> None:
            submitted.append((await client.submit_task(new_id(), task)).task.task_id)

        async def prepare(tasks: int, concurrency: int) -> dict[str, Any]:
            """Submit tasks without a worker. Their cancellation makes one event for each."""
            submitted.clear()
            return await timed(side_by_side(prepare_one, range(tasks), concurrency))

        async def cancel(concurrency: int) -> dict[str, Any]:
            """Cancel them all."""
            return await timed(side_by_side(client.cancel_task, submitted, concurrency))

        async def cancel_slowly(pause_s: float) -> dict[str, Any]:
            """Cancel one task at a time with pauses. Return the wall clock time of each call, by task."""
            begun = {}
            for task_id in submitted:
                begun[task_id] = time.time()
                await client.cancel_task(task_id)
                await asyncio.sleep(pause_s)
            return begun

        async def succeed() -> dict[str, Any]:
            """Run them all, with a worker that lasts only so long."""
            runner = WorkerRunner()
            runner.handler("nobody", version="v1", payload_version="v1")(_do_nothing)
            running = asyncio.create_task(runner.run(client))
            for task_id in submitted:
                await client.task(task_id).result()
            await runner.stop(5)
            await running
            return {}

        await serve(prepare=prepare, cancel=cancel, cancel_slowly=cancel_slowly, succeed=succeed)


if __name__ == "__main__":
    asyncio.run(main())
