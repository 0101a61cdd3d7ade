"""The receiver as a process that stops at the point that its first argument names.

hold-after-commit  the store never returns after its commit
gate               before its transaction, the store waits for the file $GATE/<event id>
deadly             the event of the task $DEADLY kills the process, as when it needs too much memory
stranger           before the demo's task, another program cancels one on the same queue
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from pathlib import Path

import msgspec

from orbit.launch import run_command
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import configure_logging, get_logger
from receiver.cli import run_consume, run_demo
from receiver.core.consume import demo, path
from receiver.core.consume.demo import Demo
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.store import STORE_TIMEOUT_S, Store
from receiver.core.settings import load_consume_settings, load_settings

_log = get_logger("tests.point")


class HoldAfterCommit(InboxQueue):
    """Logs that the events are committed, and never says so."""

    async def put(self, entries):
        async for decision, decided in super().put(entries):
            assert decision.applied
            for one in decided:
                _log.info("held after commit", event_id=one.event.event_id, grouped=self.tally.largest)
        await asyncio.Event().wait()
        yield


class OneByOne(InboxQueue):
    """Gives each event a transaction of its own."""

    def put(self, entries):
        for one in entries:
            one.largest_batch = 1
        return super().put(entries)


class Gated(Store):
    """Logs the event of a transaction, and waits for its file."""

    async def apply_batch(self, events, deadline, calls):
        (event,) = events
        _log.info("at the gate", event_id=event.event_id)
        while not Path(os.environ["GATE"], event.event_id).exists():
            await asyncio.sleep(0.02)
        return await super().apply_batch(events, asyncio.get_running_loop().time() + STORE_TIMEOUT_S, calls)


class Deadly(InboxQueue):
    """Kills the process when it gets one task's event."""

    def put(self, entries):
        if any(one.event.task_id == os.environ["DEADLY"] for one in entries):
            os.kill(os.getpid(), signal.SIGKILL)
        return super().put(entries)


class WithStranger(Demo):
    """Cancels another program's task on the demo's queue before the demo's own."""

    async def submit_and_cancel(self) -> str:
        task = SubmitTask(
            queue_id=self._queue_id,
            handler="another.program",
            handler_version="v1",
            payload_version="v1",
            payload=msgspec.Raw(b"{}"),
        )
        accepted = await self._client.submit_task(new_id(), task)
        await self._client.cancel_task(accepted.task.task_id)
        return await super().submit_and_cancel()


def main() -> None:
    """Run the point that the command line names."""
    configure_logging()
    match sys.argv[1]:
        case "hold-after-commit":
            path.InboxQueue = HoldAfterCommit
        case "gate":
            path.InboxQueue, path.Store = OneByOne, Gated
        case "deadly":
            path.InboxQueue = Deadly
        case "stranger":
            demo.Demo = WithStranger
            run_demo(load_settings(os.environ))
            return
        case other:
            raise SystemExit(f"no point {other}")
    run_consume(load_consume_settings(os.environ))


run_command(main, drains=True)
