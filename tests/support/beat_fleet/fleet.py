"""Start the workers, signal all processes of one, and read what was sent."""

import asyncio
import json
import os
import signal
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from receiver.celery.records.beat.lease import LEASE_NAME, parse_lease
from tests.support.beat_fleet import app
from tests.support.database.admin import named_rows, session, sql
from tests.support.database.copies import install_or_copy
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.embedded import Embedded
from tests.support.receiver.fixtures.process import ReceiverProcess, message

SIZE = 3
PATIENCE_S = 120
_POLL_S = 0.25
"""Each question opens a connection, and the test asks for minutes."""


class Fault(NamedTuple):
    """When a fault began, and the name of the worker that it has hit, if any."""

    at: float
    hit: str | None


class Fleet:
    """`admin` is the DSN with which the test reads, and `dsn` that of the workers.

    `faults` are by their names. `unsent` has the ids of the tasks whose transactions were interrupted.
    """

    def __init__(self, admin, dsn, folder, *, with_django):
        self.admin, self._dsn, self._folder, self._with_django = admin, dsn, folder, with_django
        self.name = "django-celery-beat" if with_django else "default scheduler"
        self.workers = {}
        self.faults = {}
        self.unsent = set()
        self._numbers = count(1)
        self._stack = AsyncExitStack()
        self._variables = {"FLEET_FOLDER": str(folder)} | (
            {"DJANGO_SETTINGS_MODULE": f"{__package__}.settings", "SITE_DATABASE": dsn.render()}
            if with_django
            else {"ORBIT_RECEIVER_DSN": dsn.render()}
        )

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        for name in self.workers:
            self.signal(name, signal.SIGKILL)
        await self._stack.aclose()

    async def install(self):
        self._folder.mkdir()
        if self._with_django:
            await install_or_copy(__package__, self._dsn, self._migrate)
        else:
            await Embedded(self.admin, self._dsn).install()
        await sql(self.admin, app.SCHEMA)

    async def start(self, *, beat=True):
        name = f"w{next(self._numbers)}@fleet"
        command = ("work", f"{app.__name__}:celery", "-c", "1", "-n", name, *(["-B"] if beat else []))
        process = self._receiver(*command, FLEET_WORKER=name)
        self.workers[name] = await self._stack.enter_async_context(process)
        await process.logged(message("working"), within_s=PATIENCE_S)

    async def status(self):
        async with self._receiver("status", "--json") as process:
            return json.loads((await process.ended(within_s=PATIENCE_S))[1])

    async def _migrate(self):
        async with ReceiverProcess("migrate", variables=self._variables, module="django") as process:
            assert (await process.ended(within_s=300))[0] == 0, process.noise

    def _receiver(self, *command, **variables):
        if self._with_django:
            return ReceiverProcess("receiver", *command, variables=self._variables | variables, module="django")
        return ReceiverProcess(*command, variables=self._variables | variables)

    async def stop(self, name):
        self.workers[name].send(signal.SIGTERM)
        assert (await self.workers[name].ended(within_s=PATIENCE_S))[0] == 0
        del self.workers[name]

    async def kill(self, name):
        self.signal(name, signal.SIGKILL)
        assert (await self.workers.pop(name).ended())[0] == -signal.SIGKILL

    def signal(self, name, which):
        """Signal a worker with its children, as if it happened to their machine. Return the ids."""
        pids = _family(self.workers[name].pid)
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, which)
        return pids

    @asynccontextmanager
    async def frozen(self, name):
        pids = self.signal(name, signal.SIGSTOP)
        try:
            await until(lambda: all(map(_is_stopped, pids)))
            yield
            assert _is_stopped(self.workers[name].pid)
        finally:
            self.signal(name, signal.SIGCONT)

    async def trap(self, task, point):
        """Wait until the scheduler has stopped itself at a point of the next run of a task. Return its pid."""
        (note := self._folder / "tripped").write_text("")
        (self._folder / f"{task}-{point}").touch()
        pid, task_id = (await self._poll(lambda: asyncio.to_thread(note.read_text))).split()
        await until(lambda: _is_stopped(int(pid)))
        find = "SELECT 1 FROM receiver_outbox WHERE LOCATE(%s, request)"
        async with session(self.admin) as admin:
            assert not await admin.sql(find, task_id), "the task was not to be committed"
            await admin.sql("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
            assert bool(await admin.sql(find, task_id)) == (point == app.WRITTEN)
        self.unsent.add(task_id)
        return int(pid)

    def begins(self, fault, hit):
        self.faults[fault] = Fault(time.time(), hit)

    async def in_charge(self, *, but=None):
        """Wait until a worker other than `but` is in charge, and has sent a task in its turn. Return its name."""

        async def sender():
            leases = "SELECT value, updated_at, UTC_TIMESTAMP(6) FROM receiver_state WHERE name = %s"
            for row in await sql(self.admin, leases, LEASE_NAME):
                lease = parse_lease(*row)
                if lease.is_held and lease.holder.worker != but and await self._has_sent(lease.holder, asked_at):
                    return lease.holder.worker
            return None

        ((asked_at,),) = await sql(self.admin, "SELECT UTC_TIMESTAMP(6)")
        return await self._poll(sender)

    async def _has_sent(self, holder, since):
        sent = "SELECT 1 FROM receiver_outbox WHERE created_at > %s AND LOCATE(%s, request) LIMIT 1"
        return await sql(self.admin, sent, since, holder.worker)

    async def finish(self):
        """End the schedule, and let a worker run all that was sent. Return the runs in the order of their sending."""
        await self.start(beat=False)
        await asyncio.gather(*map(self.stop, list(self.workers)[:-1]))
        left = "SELECT COUNT(*) - (SELECT COUNT(*) FROM runs) FROM receiver_outbox WHERE handler IN %s"
        await self._poll(lambda: sql(self.admin, left, list(app.celery.conf.beat_schedule)), [(0,)].__eq__)
        return await named_rows(self.admin, "SELECT * FROM runs ORDER BY sent_at")

    async def counted(self):
        """Return how often the scheduler believes that each entry has run."""
        counts = (
            "SELECT name, total_run_count FROM django_celery_beat_periodictask WHERE total_run_count"
            if self._with_django
            else "SELECT name, runs FROM receiver_beat WHERE runs"
        )
        return dict(await sql(self.admin, counts))

    async def _poll(self, read, holds=bool):
        async def slowly():
            await asyncio.sleep(_POLL_S)
            return await read()

        try:
            return await eventually(slowly, holds, within_s=PATIENCE_S)
        except AssertionError as error:
            for name, process in self.workers.items():
                trouble = [line for line in process.log if line["level"] != "info"]
                error.add_note(f"{self.name}, {name}: {trouble[-10:]} {process.noise[-20:]}")
            raise


def _family(pid):
    children = []
    with suppress(OSError):  # it has ended
        for listed in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                children += map(int, listed.read_text().split())
    return [pid, *(one for child in children for one in _family(child))]


def _is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"
