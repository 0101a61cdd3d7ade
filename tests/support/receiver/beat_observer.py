"""What the tests of `receiver work --beat` look at."""

import json
import os
import signal
from asyncio import to_thread
from contextlib import asynccontextmanager, suppress

from tests.support.processes.waiting import eventually
from tests.support.receiver.process import message

IN_CHARGE, GAVE_UP = message("scheduler in charge"), message("scheduler gave up its turn")


class Observer:
    """Reads what the workers have committed, and causes the faults of `beat_faults` in the folder `faults`."""

    def __init__(self, sql, faults):
        self.sql, self.faults = sql, faults

    async def entries(self):
        return {row["name"]: row for row in await self.sql("SELECT * FROM receiver_beat WHERE removed_at IS NULL")}

    async def holder(self):
        (row,) = await self.sql("SELECT value FROM receiver_state WHERE name = 'beat'")
        return json.loads(row["value"])

    async def runs(self, name):
        """Return how often an entry has run. In the same snapshot, the outbox must have as many of its tasks."""
        rows = await self.sql(
            "SELECT runs, (SELECT COUNT(*) FROM receiver_outbox WHERE handler = task) AS sent FROM receiver_beat"
            f" WHERE name = '{name}'"
        )
        assert all(row["runs"] == row["sent"] for row in rows)
        return rows[0]["runs"] if rows else 0

    async def goes_on(self, name="often", within_s=30):
        before = await self.runs(name)
        await eventually(lambda: self.runs(name), lambda runs: runs > before + 1, within_s=within_s)

    async def cause(self, fault):
        (self.faults / fault).touch()
        await eventually(lambda: to_thread((self.faults / fault).exists), lambda exists: not exists)

    async def frozen_by(self, fault):
        """Return the ids of the scheduler's process, which the fault has stopped, and of its fork server."""
        (self.faults / "frozen").write_text("")
        await self.cause(fault)
        return [int(pid) for pid in (await eventually(lambda: to_thread((self.faults / "frozen").read_text))).split()]

    @asynccontextmanager
    async def all_frozen(self, worker, fault):
        """Also stop the worker and the fork server, which would otherwise kill the scheduler, and so free its locks."""
        pids = [worker.pid, *await self.frozen_by(fault)]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in reversed(pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)


async def stop(worker):
    worker.send(signal.SIGTERM)
    assert (await worker.ended())[0] == 0
