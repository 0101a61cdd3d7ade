"""Start the two systems, and let each run the scenarios of both applications."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.processes.child import end, spawn, tail
from receiver.setup.install import init
from tests.support.checkout import ROOT
from tests.support.platform.nodes import fresh_credentials
from tests.support.processes.waiting import wait_until
from tests.support.receiver.process import receiver_variables

DJANGO = {"DJANGO_SETTINGS_MODULE": "tests.support.celery_compared.site.settings"}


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


async def observe(folder, mysql, redis, with_django, orbit, **more):
    """Return the observations of one application by scenario. `orbit` is a node and its DSN; without it, Redis is the
    broker."""
    folder.mkdir()
    dsn = (await asyncio.to_thread(mysql.create_database, "compared")).admin
    variables = {"COMPARED_FOLDER": str(folder), "COMPARED_DSN": dsn.render(), "COMPARED_REDIS": redis}
    variables |= more
    if orbit is not None:
        node, platform_dsn = orbit
        credentials = await fresh_credentials(platform_dsn)
        variables |= receiver_variables(folder, url=node.base_url, credentials=credentials, dsn=dsn)
        if with_django:
            del variables["ORBIT_RECEIVER_DSN"]
        else:
            assert await init(dsn) == 0
    # Celery refuses pickle as root, which a build service may be.
    variables |= {"PATH": os.environ["PATH"], "C_FORCE_ROOT": "1"} | (DJANGO if with_django else {})
    command = [sys.executable, "-m", "tests.support.celery_compared"]
    with (folder / "sender.log").open("wb") as log:
        sender = spawn(command, environ=variables, folder=ROOT, stdout=log, stderr=subprocess.STDOUT)
    try:
        assert await asyncio.to_thread(sender.wait, 280) == 0, tail(folder / "sender.log", lines=60)
    finally:
        end(sender)
    return json.loads((folder / "observed.json").read_text())
