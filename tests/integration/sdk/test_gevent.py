"""The client without asyncio in a Django site under `gunicorn -k gevent`, where threads are greenlets."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from contextlib import asynccontextmanager

import httpx
import pytest

from orbit.sdk import OrbitClient
from tests.support.checkout import ROOT
from tests.support.platform.clients import saved
from tests.support.processes.waiting import DEADLINE_S, eventually

pytestmark = pytest.mark.long


@asynccontextmanager
async def gunicorn(variables, *options):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "gunicorn", "-k", "gevent", "--bind", f"fd://{listener.fileno()}", *options),
            *("--no-control-socket", "tests.support.sdk.gevent_site"),
            cwd=ROOT,
            env=variables,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            async with httpx.AsyncClient(base_url=url, timeout=DEADLINE_S, trust_env=False) as site:
                yield site
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            await process.wait()


# With --preload, the clients are made before gevent has replaced locks and threads.
@pytest.mark.parametrize("options", [(), ("--preload",)])
async def test_pages_use_the_database_during_and_after_calls(node, credentials, tmp_path, options):
    path = tmp_path / "credentials.json"
    # A host name is looked up in a further thread.
    variables = {"ORBIT_URL": node.base_url.replace("127.0.0.1", "localhost"), "ORBIT_CREDENTIALS_FILE": str(path)}
    async with OrbitClient(node.base_url, saved(path, credentials)) as client, gunicorn(variables, *options) as site:
        answers = await asyncio.gather(*(site.get(f"/submit/{number}") for number in range(20)))
        assert [one.status_code for one in answers] == [200] * 20

        waiting = asyncio.create_task(site.get("/submit/20?wait"))
        (task,) = (await eventually(lambda: client.find_tasks("order-20"), lambda page: page.tasks)).tasks
        assert (await site.get("/query")).status_code == 200
        assert not waiting.done()
        await client.cancel_task(task.task_id)
        assert (await waiting).status_code == 200

        assert (await site.get("/close")).status_code == 200
