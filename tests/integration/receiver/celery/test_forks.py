"""No connection that was opened to send a task is shared by a fork."""

import asyncio
import os
import signal
import socket
import sys
from contextlib import asynccontextmanager

import httpx
import pytest

from receiver.testing import submitted
from tests.support.checkout import ROOT
from tests.support.processes.waiting import DEADLINE_S

pytestmark = pytest.mark.long

SITE = "tests.support.django_sending"
# The trigger notes on which connection each task was written.
NOTE_SESSIONS = (
    "CREATE TRIGGER sessions AFTER INSERT ON receiver_outbox FOR EACH ROW"
    " INSERT INTO notes (task_key, said) VALUES (NEW.operation_key, CONNECTION_ID())"
)


@asynccontextmanager
async def preloaded(variables):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "gunicorn", "--preload", "-w", "4", "--bind", f"fd://{listener.fileno()}"),
            *("--no-control-socket", f"{SITE}.wsgi"),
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


@pytest.mark.parametrize("sender", ["delay", "enqueue", "coroutine"])
async def test_each_request_gets_its_own_row_after_a_task_was_sent_before_the_fork(shop, sender):
    await shop.sql(NOTE_SESSIONS)
    async with preloaded({"SITE_DATABASE": shop.dsn, "SITE_SENDER": sender}) as site:
        answers = await asyncio.gather(*(site.get(f"/{number}") for number in range(60)))
    assert [one.status_code for one in answers] == [200] * 60
    rows = [one.json() for one in answers]
    assert [one["customer"] for one in rows] == list(range(60))
    assert len({one["session"] for one in rows}) == len({one["process"] for one in rows}) > 1
    assert len(await submitted(dsn=shop.dsn)) == 61
    before_fork, *later = sorted(int(session) for _, session in await shop.notes())
    assert before_fork not in later
