"""In a Django project, a command that we suggest runs as it is printed."""

import os
import pty
import re
import shlex
import subprocess
import sys
from asyncio import to_thread

import pytest

from orbit.sdk import OrbitClient
from tests.integration.receiver.django.test_settings import SITE, separate, started  # noqa: F401 - a fixture
from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.fixtures.embedded import APP, own_database  # noqa: F401 - a fixture

pytestmark = pytest.mark.long

MANAGE = f"{shlex.quote(sys.executable)} -m django {{}} --settings={SITE}.with_settings"
PLAIN = f"DJANGO_SETTINGS_MODULE={SITE}.with_settings {{}}"


@pytest.fixture(params=["embedded", "separate"])
async def settings(request, own_database, separate):  # noqa: F811
    """Those of a site that has one task in review."""
    if request.param == "separate":
        worker = started("plain", f"orbit worker {APP}", own_database.dsn, separate)
        async with worker, OrbitClient.from_environment(separate) as client:
            handle = await client.submit("jobs.moody", ["raise"])

            async def in_review():
                return (await client.get_task(handle.task_id)).state == "NEEDS_REVIEW"

            await eventually(in_review)
        return separate
    await own_database.install()
    await own_database.commit(jobs.moody.statement(["raise"], key="broken"))
    async with own_database.working():
        await eventually(own_database.notes)
    return {}


@pytest.fixture
def typed(own_database, settings, tmp_path):  # noqa: F811
    """Run a command in a shell at a terminal. It finds our programs, but no `python`, as without an activated venv."""
    for name in ("orbit", "receiver"):
        (script := tmp_path / name).write_text(f"#!{sys.executable}\nfrom orbit import launch\nlaunch.{name}()\n")
        script.chmod(0o700)
    variables = {
        "PATH": str(tmp_path),
        "PYTHONPATH": str(ROOT),
        "SITE_DATABASE": own_database.dsn.render(),
        "SITE_SETTINGS": repr(settings),
    }

    def run(command):
        ours, terminal = pty.openpty()
        try:
            done = subprocess.run(
                ["/bin/sh", "-c", command], env=variables, stdout=terminal, stderr=terminal, timeout=120, check=False
            )
            os.write(terminal, b"\0")  # marks the end; the few lines fit into the terminal's buffer
            said = b""
            while not said.endswith(b"\0"):
                said += os.read(ours, 4096)
        finally:
            os.close(ours)
            os.close(terminal)
        return done.returncode, said.decode()

    return lambda command: to_thread(run, command)


@pytest.mark.parametrize("start", [MANAGE, PLAIN], ids=["manage.py", "plain"])
async def test_the_command_for_a_cause_runs_as_printed(typed, start):
    code, said = await typed(f"{start.format('orbit')} task list --causes")
    assert code == 0, said
    code, said = await typed(re.search(r"run: (.*)\r", said)[1])
    assert code == 0, said
    assert "0 open, 1 retried" in (await typed(f"{start.format('orbit')} task list --causes"))[1]


async def test_what_replaces_an_option_of_celery_runs_as_printed(typed):
    _, said = await typed(f"{MANAGE.format('receiver')} work --purge")
    code, said = await typed(re.search(r"use `(.*)`", said)[1])
    assert code == 0, said
