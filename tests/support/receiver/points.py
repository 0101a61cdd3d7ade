"""The receiver as a process that stops at a given point: `python -m tests.support.receiver.points POINT`.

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
from receiver.consume.demo import Demo
from receiver.inbox.groups import GroupedStore
from receiver.inbox.policy import CALL_S
from receiver.settings import load, load_consume

_log = get_logger("tests.point")


class HoldAfterCommit(GroupedStore):
    """Logs that the events are committed, and never says so."""

    async def apply_set(self, events, decided, **terms):
        def hold(positions, verdict):
            assert not isinstance(verdict, Exception)
            for one in positions:
                _log.info("held after commit", event_id=events[one].event_id, grouped=self.tally.largest)

        await super().apply_set(events, hold, **terms)
        await asyncio.Event().wait()


class Gated(GroupedStore):
    """Logs the events of a transaction, and waits for the file of the first."""

    async def _store(self, records, deadline, calls):
        for record in records:
            _log.info("at the gate", event_id=record.event_id)
        while not Path(os.environ["GATE"], records[0].event_id).exists():
            await asyncio.sleep(0.02)
        return await super()._store(records, asyncio.get_running_loop().time() + CALL_S, calls)

    async def apply_set(self, events, decided, **terms):
        await super().apply_set(events, decided, **terms | {"alone": True})


class Deadly(GroupedStore):
    """Kills the process when it gets one task's event."""

    async def apply_set(self, events, decided, **terms):
        if any(event.task_id == os.environ["DEADLY"] for event in events):
            os.kill(os.getpid(), signal.SIGKILL)
        await super().apply_set(events, decided, **terms)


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
            run_consume(load_consume(os.environ), HoldAfterCommit)
        case "gate":
            run_consume(load_consume(os.environ), Gated)
        case "deadly":
            run_consume(load_consume(os.environ), Deadly)
        case "stranger":
            run_demo(load(os.environ), WithStranger)
        case other:
            raise SystemExit(f"no point {other}")


run_command(main, drains=True)
