"""Start both systems once, and compare any number of canvases on them."""

import asyncio
import os
import subprocess
import sys
from contextlib import contextmanager, suppress

import msgspec

from orbit.sandbox.processes.child import end, spawn, tail
from tests.support.canvases.declared import judge
from tests.support.canvases.verdicts import Fact
from tests.support.celery_compared.systems import running_redis
from tests.support.checkout import ROOT
from tests.support.django_celery.site import install_site
from tests.support.processes.waiting import DEADLINE_S


@contextmanager
def comparing(folder, mysql):
    """Yield a function that runs plans at once, and returns a verdict for each. The logs stay in `folder`."""
    with (
        running_redis(folder) as redis,
        _sender(folder / "redis", mysql, redis) as theirs,
        _sender(folder / "embedded_backend", mysql, redis) as ours,
    ):

        def compare(plans):
            theirs.send(plans)
            ours.send(plans)
            verdicts = [judge(*compared) for compared in zip(plans, theirs.facts(), ours.facts(), strict=True)]
            theirs.send([verdict.plan for verdict in verdicts if verdict.is_fault], is_amended=True)
            amended = iter(theirs.facts())
            return [
                judge(verdict.plan, next(amended), verdict.ours) if verdict.is_fault else verdict
                for verdict in verdicts
            ]

        yield compare


class _Sender:
    def __init__(self, process, log_path):
        self._process, self._log_path = process, log_path

    def send(self, plans, *, is_amended=False):
        self._process.stdin.write(msgspec.json.encode((plans, is_amended)) + b"\n")
        self._process.stdin.flush()

    def facts(self):
        """This needs no deadline, because the sender exits if one of its own waits runs out."""
        line = self._process.stdout.readline()
        assert line, f"{self._log_path}:\n{tail(self._log_path, lines=30)}"
        return msgspec.json.decode(line, type=list[list[Fact]])


@contextmanager
def _sender(folder, mysql, redis):
    folder.mkdir()
    dsn = mysql.create_database("canvases").admin
    if folder.name != "redis":
        asyncio.run(install_site(dsn))  # that site has our two apps, and other tests need its tables anyway
    variables = {
        "COMPARED_SYSTEM": folder.name,
        "COMPARED_FOLDER": str(folder),
        "COMPARED_DSN": dsn.render(),
        "COMPARED_REDIS": redis,
        "DJANGO_SETTINGS_MODULE": "tests.support.canvases.settings",
        "PATH": os.environ["PATH"],
    }
    command = [sys.executable, "-m", "tests.support.canvases.sender"]
    with (folder / "sender.log").open("wb") as log:
        process = spawn(
            command, environ=variables, folder=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
        )
    try:
        yield _Sender(process, folder / "sender.log")
    finally:
        with suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=DEADLINE_S)  # at the end of its input, it stops its worker
        end(process)
