"""An application that sends chains of the empty task of `steady`."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import celery

from bench.harness.agent import serve
from bench.peers.celery_steady import TASKS


async def send(path: str, steps: int) -> dict[str, Any]:
    """Answer with the time just before the call. A single step is sent as a plain task."""
    signatures = [TASKS[0].si(path, number) for number in range(steps)]
    canvas = celery.chain(signatures) if steps > 1 else signatures[0]
    sent = time.monotonic()
    canvas.delay()
    return {"sent": sent}


if __name__ == "__main__":
    asyncio.run(serve(send=send))
