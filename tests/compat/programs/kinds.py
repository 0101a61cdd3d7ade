"""Do one task with a worker that has so many kinds of task. Its first two attempts fail. Print what happened.

With a second argument, each failure asks for so many milliseconds before the retry.
"""

import asyncio
import json
import logging
import os
import sys

from msgspec import Raw

from orbit.protocol.http.tasks import RetryPolicy, SubmitTask
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Finish, Outcome
from orbit.sdk import Capability, OrbitClient, OrbitError, new_worker_registration


class Warnings(logging.Handler):
    seen = 0

    def emit(self, record):
        self.seen += record.levelno == logging.WARNING


async def main(count, floor_ms=None):
    floor = {} if floor_ms is None else {"retry_after_ms": int(floor_ms)}
    logging.getLogger("orbit").addHandler(warnings := Warnings())
    version = "v" * 64
    kinds = [
        Capability(handler=f"{n:0128}", handler_version=version, payload_version=version) for n in range(int(count))
    ]
    async with OrbitClient.from_environment(os.environ) as client, asyncio.timeout(60):
        queue_id = client.credentials.queue_id
        try:
            worker = await client.dial_worker(new_worker_registration(queue_id, 1, kinds))
        except OrbitError as error:
            return {"refused": str(error), "temporary": error.temporary}
        async with worker:
            task = SubmitTask(
                queue_id=queue_id,
                **kinds[-1].to_body(),
                payload=Raw(b"{}"),
                retry=RetryPolicy(max_attempts=3, initial_delay_ms=1, max_delay_ms=1),
            )
            await client.submit_task(new_id(), task)
            await worker.capacity(new_id(), sequence=1, capacity=1, drain=False)
            waits_ms = []
            for failure in (True, True, False):
                attempt = (await worker.next_assignment()).attempt
                await worker.start(new_id(), attempt)
                report = Finish(attempt=attempt, outcome=Outcome.SUCCEEDED)
                if failure:
                    report = Finish(attempt=attempt, outcome=Outcome.FAILED, error_code="BUSY", retryable=True, **floor)
                receipt = (await worker.finish(new_id(), report)).receipt
                if failure:
                    waits_ms.append(round((receipt.next_available_at - receipt.recorded_at).total_seconds() * 1000))
    return {"state": receipt.task_state, "waits_ms": waits_ms, "warnings": warnings.seen}


print(json.dumps(asyncio.run(main(*sys.argv[1:]))))
