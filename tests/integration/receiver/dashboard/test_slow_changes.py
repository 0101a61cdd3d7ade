"""A button on our own servers names its operator before it acts, and may take as long as in a web process."""
# ruff: noqa: F811 - the fixture is imported

import asyncio
from contextlib import asynccontextmanager
from http import HTTPStatus

import httpx
import pytest
from structlog.testing import capture_logs

from orbit.page.access import Access
from orbit.runtime.address import Address
from orbit.runtime.shutdown import Shutdown
from orbit.sdk import OrbitClient
from receiver.core.consume.run import consume
from receiver.core.settings import load_consume_settings
from receiver.dashboard import site, standalone, worker
from tests.integration.receiver.dashboard.test_consume import LOGIN
from tests.integration.receiver.dashboard.test_worker import shown
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401
from tests.support.timeouts import time_out

ACCESS = Access(Address("127.0.0.1", 0), LOGIN["password"], has_buttons=True)
REQUESTED = "change requested by a person"


def on_its_own(variables):
    return standalone.serve_pages(ACCESS, variables)


@asynccontextmanager
async def in_a_receiver(variables):
    shutdown, bound = Shutdown(), asyncio.Queue()

    @asynccontextmanager
    async def serve(*arguments):
        async with worker.serve_pages(ACCESS, *arguments) as address:
            bound.put_nowait(address)
            yield address

    consuming = asyncio.create_task(consume(load_consume_settings(variables), shutdown, page=serve))
    try:
        yield await asyncio.wait_for(bound.get(), DEADLINE_S)
    finally:
        shutdown.drain.set()
        await asyncio.wait_for(consuming, DEADLINE_S)


@pytest.mark.parametrize("serve", [on_its_own, in_a_receiver])
async def test_a_slow_change_gets_the_time_of_a_web_process(desk, api, monkeypatch, serve):
    await api.submit("order-1")
    has_acted, cancel_task = asyncio.Event(), OrbitClient.cancel_task

    async def cancel_without_answer(*arguments, **options):
        await cancel_task(*arguments, **options)
        has_acted.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(OrbitClient, "cancel_task", cancel_without_answer)
    options = {"auth": tuple(LOGIN.values()), "timeout": None, "trust_env": False}
    async with serve(desk.variables) as address, httpx.AsyncClient(base_url=f"http://{address}", **options) as client:
        form = shown(await client.get("/change?do=cancel&all=on&state=waiting")).form
        with capture_logs() as lines:
            changing = asyncio.create_task(client.post("/change", data=form))
            await asyncio.wait_for(has_acted.wait(), DEADLINE_S)
            assert [(line["by"], line["ids"]) for line in lines if line["event"] == REQUESTED] == [("alice", "order-1")]
            await time_out(site.REQUEST_TIMEOUT_S)
            assert (await changing).status_code == HTTPStatus.SERVICE_UNAVAILABLE


@pytest.mark.long
@pytest.mark.parametrize(
    ("href", "method", "expected"),
    [
        ("queue?name=mail&do=pause", "pause_queue", {"action": "pause", "queue": "mail"}),
        ("queue?name=mail&do=resume", "resume_queue", {"action": "resume", "queue": "mail"}),
        ("run?name=shop.tidy", "run_schedule", {"action": "run", "schedule": "shop.tidy"}),
    ],
)
async def test_a_button_names_its_operator_although_orbit_does_not_answer(desk, monkeypatch, href, method, expected):
    async def no_answer(*_, **__):
        raise TimeoutError

    monkeypatch.setattr(OrbitClient, method, no_answer)
    async with desk.working():
        with capture_logs() as lines:
            assert (await desk.press(href)).status == HTTPStatus.SERVICE_UNAVAILABLE
    (line,) = [line for line in lines if line["event"] == REQUESTED]
    assert line.items() >= {"by": "alice", **expected}.items()
