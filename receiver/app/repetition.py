"""In a replay, call the function of an `exactly_once` task again, because a restore has lost its rows.

The replay makes the call itself, just before it stores the task's result, so the rows come back in the order of the
results. The call takes the place of the lost attempt, and so writes the very receipt that the result names.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from contextvars import Context
from typing import TYPE_CHECKING, Final

from orbit.protocol.json import strict
from orbit.protocol.limits import Limits
from orbit.protocol.receipts import RERUN_LABEL
from orbit.runtime.progress import idle
from orbit.sdk import TaskContext
from orbit.sdk.runner.call import Call
from orbit.sdk.runner.current import RunningAttempt
from orbit.sdk.runner.handlers import StopReason
from orbit.sdk.runner.threads import Threads
from receiver.app.once import LOST_SUCCESS, TASK_DSN
from receiver.core.context.origin import REPLAYED_TASK

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.dsn import DSN
    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler

_LIMITS: Final = Limits()


async def repeat_attempt(
    handler: RegisteredHandler,
    payload_json: bytes,
    event: Event,
    *,
    labels: Mapping[str, str],
    dsn: DSN,
    timeout_s: float,
) -> bool:
    """Run a handler for the attempt of this success, and return whether its rows are committed. An exception is logged.

    Safe to cancel: the function can then no longer commit, although its thread goes on.
    """
    context = TaskContext(
        task_id=event.task_id,
        attempt_id=event.attempt_id or "",
        attempt_number=1,
        max_attempts=1,
        deadline=time.monotonic() + timeout_s,
        key=labels.get(RERUN_LABEL, event.key),
        labels=dict(labels),
    )
    payload = strict.parse(payload_json, max_bytes=_LIMITS.payload_bytes)
    attempt = RunningAttempt(handler, payload, context, event.queue_id)
    ended, threads = asyncio.Event(), Threads(1)

    def start() -> Call:
        TASK_DSN.set(dsn)
        LOST_SUCCESS.set(event)
        REPLAYED_TASK.set(event.task_id)
        return Call(handler, payload, context, threads=threads, limits=_LIMITS, ended=ended.set, attempt=attempt)

    call = Context().run(start)  # an empty one, so that the task does not count as a part of its caller
    try:
        with idle(), suppress(TimeoutError):
            await asyncio.wait_for(ended.wait(), timeout_s)
    finally:
        call.stop(StopReason.DEADLINE)
        threads.close()
    return attempt.receipts is not None
