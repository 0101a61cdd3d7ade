"""A slow call of a handler, for all sides. Its row says which process has made it, and when."""

from __future__ import annotations

import asyncio
import os
import time
from typing import Final

CALL_VARIABLE: Final = "BENCH_CALL_S"
"""Tells a handler how long a call takes."""
RECORD: Final = "INSERT INTO calls (task_id, pid, begun) VALUES (:task_id, :pid, :begun)"


async def slow_call(task_id: str) -> dict[str, str | float]:
    """Sleep. Return the values for `RECORD`."""
    begun = time.time()
    await asyncio.sleep(float(os.environ[CALL_VARIABLE]))
    return {"task_id": task_id, "pid": os.getpid(), "begun": begun}
