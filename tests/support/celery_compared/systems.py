"""Start the systems, and let each run the scenarios of both applications."""

import asyncio
import itertools
import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from orbit.sandbox import RECEIVER_RUN_PRIVILEGES
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.processes.child import end, spawn, tail
from receiver.core.setup.install import init
from tests.support.checkout import ROOT
from tests.support.database.copies import install_or_copy
from tests.support.database.revealing import OLD_KEY
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import wait_until
from tests.support.receiver.fixtures.embedded import install_embedded
from tests.support.receiver.fixtures.process import receiver_variables

DJANGO = {"DJANGO_SETTINGS_MODULE": "tests.support.celery_compared.site.settings"}
RUN_S = 600
"""How long one system may take for all scenarios."""


@contextmanager
def running_redis(folder):
    """Yield the server's URL. Without the program, the test is skipped, but fails on a build service."""
    program = shutil.which("redis-server")
    if program is None:
        missing = "needs the program redis-server; on Debian, install the package of that name"
        if os.environ.get("CI") == "true":
            pytest.fail(missing)
        pytest.skip(missing)
    port, log_path = free_port(), folder / "redis.log"
    with log_path.open("wb") as log:
        server = spawn([program, "--bind", "127.0.0.1", "--port", port, "--save", ""], folder=folder, stdout=log)
    try:
        wait_until(lambda: "Ready to accept connections" in log_path.read_text(), "redis-server")
        yield f"redis://127.0.0.1:{port}"
    finally:
        end(server)


class Systems:
    """Runs scenarios once on each system that a test asks for: those that `chosen` has for it, or all for None.

    A system's name consists of these words, as in `separate_backend_once`:

    redis     `celery worker`
    separate  `receiver work` with a separate Orbit
    embedded  `receiver work` with an embedded Orbit
    backend   the result backend is ours, and not Redis or Celery's one for SQLAlchemy
    encrypted all tasks are encrypted
    once      the tasks have `exactly_once`
    """

    def __init__(self, folder, mysql, redis, orbit, chosen, remembered):
        self._folder, self._mysql, self._chosen = folder, mysql, chosen
        self._node, self._platform_dsn = orbit
        self._redis_urls = (f"{redis}/{number}" for number in itertools.count())
        self._runs, self._remembered = {}, remembered

    async def observed(self, system):
        """Return the observations by scenario."""
        if system not in self._runs:
            self._runs[system] = asyncio.create_task(self._recall_or_run(system))
        return await self._runs[system]

    async def _recall_or_run(self, system):
        if system != "redis":
            return await self._run_both_applications(system)
        key = self._remembered.key(Path(__file__).parent, sorted(self._chosen[system] or ()))
        return self._remembered.get(key) or self._remembered.add(key, await self._run_both_applications(system))

    async def _run_both_applications(self, system):
        async with asyncio.TaskGroup() as group:
            plain, django = (group.create_task(self._run(system, with_django)) for with_django in (False, True))
        return plain.result() | django.result()

    async def _run(self, system, with_django):
        chosen = self._chosen[system]
        names = [name for name in chosen or () if name.startswith("django_") == with_django]
        if chosen is not None and not names:
            return {}
        folder = self._folder / f"{system}-{'django' if with_django else 'plain'}"
        folder.mkdir()
        database = await asyncio.to_thread(self._mysql.create_database, "compared")
        variables = {
            "COMPARED_SYSTEM": system,
            "COMPARED_FOLDER": str(folder),
            "COMPARED_DSN": database.admin.render(),
            "COMPARED_REDIS": next(self._redis_urls),
            "PATH": os.environ["PATH"],
            "C_FORCE_ROOT": "1",  # Celery refuses pickle as root, which a build service may be.
        }
        if "encrypted" in system:
            variables |= {"RECEIVER_ENCRYPTION_KEYS": OLD_KEY, "RECEIVER_ENCRYPT_ALL": "1"}
        if system.startswith("separate"):
            credentials = await fresh_credentials(self._platform_dsn)
            variables |= receiver_variables(
                folder, url=self._node.base_url, credentials=credentials, dsn=database.admin
            )
        if with_django:  # Its settings name the database.
            variables.pop("ORBIT_RECEIVER_DSN", None)
            variables |= DJANGO
            if system != "redis":
                kind = f"{__package__} with {system.partition('_')[0]} Orbit"
                migrate = partial(_run_module, folder / "migrate.log", variables, "django", "migrate")
                await install_or_copy(kind, database.admin, migrate)
        elif system != "redis":
            variables["ORBIT_RECEIVER_DSN"] = (await self._install(system, database)).render()
        await _run_module(folder / "sender.log", variables, __package__, *names)
        return json.loads((folder / "observed.json").read_text())

    async def _install(self, system, database):
        """Create the tables, and return the account of senders and workers."""
        if system.startswith("separate"):
            assert await init(database.admin) == 0
            return await asyncio.to_thread(self._mysql.create_account, database, RECEIVER_RUN_PRIVILEGES)
        await install_embedded(database.admin)
        return database.admin


async def _run_module(log_path, variables, module, *arguments):
    command = [sys.executable, "-m", module, *arguments]
    with log_path.open("wb") as log:
        process = spawn(command, environ=variables, folder=ROOT, stdout=log, stderr=subprocess.STDOUT)
    try:
        assert await asyncio.to_thread(process.wait, RUN_S) == 0, tail(log_path, lines=60)
    finally:
        end(process)
