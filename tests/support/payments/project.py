"""A project that consists of the code of docs/first-time.md, and of what that page leaves to its reader (`files/`)."""

import asyncio
import json
import os
import shutil
import signal
import sys
from collections import Counter
from contextlib import asynccontextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from textwrap import indent

import pytest

from receiver.core.setup.install import init
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.database.admin import sql

PAGE = Page("first-time.md")
REFERENCE = Page("reference/once.md")
WITH_WORKER = "Answer at once, process once"
EXAMPLES = (
    "A webhook in FastAPI",
    "A consumer of RabbitMQ",
    "A task under `celery worker`",
    "A task under `receiver work`",
)
# A unique key would hide a doubled row.
PAYMENTS = "CREATE TABLE payments (id INT PRIMARY KEY AUTO_INCREMENT, reference VARCHAR(64), cents INT)"


def view_with(lines):
    """Return the guide's Django view, with these lines in place of the transaction that sends a task."""
    start, _ = PAGE.blocks(WITH_WORKER)[1].split("    with transaction.atomic():")
    start = start.replace("shop.tasks import process", "shop.models import Payment")
    return start + indent(f"{lines}\nreturn HttpResponse()\n", "    ")


class Project:
    def __init__(self, folder, dsn):
        self.folder, self.dsn = folder, dsn
        self.variables = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("ORBIT_", "CELERY_"))},
            "DJANGO_SETTINGS_MODULE": "",
            "PYTHONPATH": os.pathsep.join(map(str, [folder, ROOT])),
        }
        shutil.copytree(Path(__file__).with_name("files"), folder)
        for heading in EXAMPLES:
            [code] = PAGE.blocks(heading)
            self.append(code.splitlines()[0].removeprefix("# "), code)
        self.write("shop/views.py", view_with(*PAGE.blocks("A webhook in Django")))

    def write(self, name, code):
        (self.folder / name).write_text(code)

    def append(self, name, code):
        with (self.folder / name).open("a") as file:
            file.write(code)

    def replace(self, name, old, new):
        code = (self.folder / name).read_text()
        assert old in code
        self.write(name, code.replace(old, new))

    def connect(self, driver, isolation="READ COMMITTED", *, proxy=None, **django_options):
        """Choose how the programs that start from now on reach MySQL. `driver` is SQLAlchemy's name."""
        if driver == "mysqldb" and not find_spec("MySQLdb"):
            pytest.fail("needs mysqlclient; `nox -s tests` has it")
        dsn = self.dsn if proxy is None else self.dsn.with_host("127.0.0.1", proxy.port)
        self.variables["DATABASE_URL"] = dsn.render().replace("mysql://", f"mysql+{driver}://", 1)
        self.variables["SITE_OPTIONS"] = json.dumps({"isolation_level": isolation, **django_options})

    def remove_first_time(self):
        """Let every delivery through, as an application without `first_time` does."""
        for name in ("shop/views.py", "api.py", "consumer.py", "tasks.py"):
            path = self.folder / name
            code = path.read_text().replace("if await first_time(", "if first_time(")
            path.write_text(code.replace("if first_time(", "if True or first_time("))

    @asynccontextmanager
    async def running(self, *arguments, pass_fds=(), **variables):
        """Run Python with these arguments, and kill it and its children at the end."""
        with (self.folder / "log").open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, *arguments),
                cwd=self.folder,
                env=self.variables | variables,
                stdout=log,
                stderr=log,
                pass_fds=pass_fds,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()

    @asynccontextmanager
    async def supervising(self, count, *arguments, **options):
        """Keep this many processes running, as systemd would. Only a signal may end one."""

        async def supervise():
            while True:
                async with self.running(*arguments, **options) as process:
                    assert await process.wait() < 0, "the process has ended by itself"

        async with asyncio.TaskGroup() as group:
            supervisors = [group.create_task(supervise()) for _ in range(count)]
            yield
            for supervisor in supervisors:
                supervisor.cancel()

    async def run(self, *arguments, **variables):
        async with self.running(*arguments, **variables) as process:
            assert await process.wait() == 0

    def arm_kill(self, point, reference):
        """The process that first inserts this payment dies, at "before_commit" or "after_commit"."""
        (self.folder / f"armed.{point}.{reference}").touch()

    def kills(self):
        """For each point and reference at which a process has died, the driver and isolation level that it had."""
        return {tuple(path.name.split(".")[1:]): json.loads(path.read_text()) for path in self.folder.glob("killed.*")}

    def lines(self, name):
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    async def payments(self):
        """How many rows each reference has."""
        return Counter(reference for (reference,) in await sql(self.dsn, "SELECT reference FROM payments"))


@pytest.fixture
async def empty_project(mysql, tmp_path):
    """Its database only has the application's table."""
    database = await asyncio.to_thread(mysql.create_database, "payments")
    dsn = await asyncio.to_thread(mysql.create_account, database, ["ALL PRIVILEGES"], for_tests=True)
    await sql(dsn, PAYMENTS)
    made = Project(tmp_path / "project", dsn)
    yield made
    print(*made.lines("log")[-15:], sep="\n")  # pytest shows it after a failure
    await asyncio.to_thread(mysql.drop_database, database)


@pytest.fixture
async def project(empty_project):
    await init(empty_project.dsn)
    return empty_project
