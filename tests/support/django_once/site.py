"""The fixture `site`, which the tests of a file share, and the class with which they operate it."""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from subprocess import PIPE

import pytest

from tests.support.checkout import ROOT
from tests.support.database.admin import sql
from tests.support.database.copies import install_or_copy
from tests.support.django_once.points import WAIT_S, Points
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import ReceiverProcess, message

KINDS = ("celery", "app", "django")
DRIVER = {"SITE_DRIVER": os.environ.get("SITE_DRIVER", "PyMySQL")}
"""With this variable, `nox -s mysqlclient` chooses mysqlclient."""
TABLE = "CREATE TABLE written (name VARCHAR(50), step INT, value INT, worker INT, KEY (name))"
"""It has no unique key, which would hide a doubled row."""
UNFINISHED = (
    "SELECT operation_key FROM receiver_outbox WHERE state = 'waiting' UNION ALL"
    " SELECT state FROM orbit_tasks WHERE state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED', 'NEEDS_REVIEW')"
    " UNION ALL SELECT state FROM orbit_deliveries WHERE state <> 'ACKED'"
)
UNSUCCESSFUL = "SELECT task_id FROM orbit_tasks WHERE state IN ('FAILED', 'NEEDS_REVIEW')"


class Site:
    def __init__(self, dsn, folder):
        self.dsn, self.points = dsn, Points(folder)
        self.variables = DRIVER | {
            "DJANGO_SETTINGS_MODULE": f"{__package__}.settings",
            "SITE_DATABASE": dsn.render(),
            "SITE_DIRECT": dsn.render(),
            "SITE_FOLDER": str(folder),
        }

    async def __aenter__(self):
        await install_or_copy(__package__, self.dsn, lambda: self.manage("migrate"))
        await sql(self.dsn, TABLE)
        self._sender = await asyncio.create_subprocess_exec(
            sys.executable, "-m", f"{__package__}.sender", env=self.variables, cwd=ROOT, stdin=PIPE, stdout=PIPE
        )
        return self

    async def __aexit__(self, *_):
        self._sender.stdin.close()
        await self._sender.communicate()

    async def send(self, line):
        """Run a line of Python in the site's web process."""
        self._sender.stdin.write(f"{line}\n".encode())
        assert await asyncio.wait_for(self._sender.stdout.readline(), WAIT_S) == b"done\n"

    async def manage(self, *command, **variables):
        async with ReceiverProcess(*command, variables=self.variables | variables, module="django") as process:
            code, out = await process.ended(WAIT_S)
        assert code == 0, (out, process.log, process.noise)

    @asynccontextmanager
    async def working(self, *options, **variables):
        variables = self.variables | variables
        async with ReceiverProcess("receiver", "work", *options, variables=variables, module="django") as worker:
            await worker.logged(message("working"), within_s=WAIT_S)
            try:
                yield worker
            finally:
                print(*worker.log, *worker.noise, sep="\n")

    async def column(self, query, *values):
        return [value for (value,) in await sql(self.dsn, query, *values)]

    async def rows(self, name):
        """Return the step and the value of each committed row."""
        return await sql(self.dsn, "SELECT step, value FROM written WHERE name = %s ORDER BY step", name)

    async def writers(self, name):
        """Return the pid of the worker that has committed each step."""
        return await self.column("SELECT worker FROM written WHERE name = %s AND step >= 0 ORDER BY step", name)

    async def until_idle(self):
        """Wait until nothing can run any more, so that a second row would have come."""
        await eventually(lambda: self.column(UNFINISHED), [].__eq__, within_s=WAIT_S)

    @asynccontextmanager
    async def succeeding(self):
        """After the block, wait for all tasks. None of them may fail or need a review."""
        before = set(await self.column(UNSUCCESSFUL))
        yield
        await self.until_idle()
        assert set(await self.column(UNSUCCESSFUL)) <= before


def rows_of_import(count):
    return [(-1, sum(range(count))), *((step, 0) for step in range(count))]


def said(worker, text):
    """Return how many lines of a worker's log have this text."""
    return sum(text in str(line) for line in (*worker.log, *worker.noise))


@contextmanager
def frozen(pid):
    """Stop a worker with its node and its children, like a suspended host. Its connections stay open."""
    family = [pid]
    try:
        for member in family:
            with suppress(ProcessLookupError, FileNotFoundError):
                os.kill(member, signal.SIGSTOP)
                for children in Path(f"/proc/{member}/task").glob("*/children"):
                    family.extend(map(int, children.read_text().split()))
        yield
    finally:
        for member in reversed(family):  # the children first, before their worker can tell them to stop
            with suppress(ProcessLookupError):
                os.kill(member, signal.SIGCONT)


@pytest.fixture(scope="module")
async def site(mysql, tmp_path_factory):
    database = await asyncio.to_thread(mysql.create_database, "once")
    dsn = await asyncio.to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
    async with Site(dsn, tmp_path_factory.mktemp("once")) as opened:
        yield opened
    await asyncio.to_thread(mysql.drop_database, database)
