"""The dashboard as an ASGI app, in real web servers."""

import asyncio
import os

import httpx
import pytest

from receiver.dashboard import asgi_app
from tests.support.browser import watched
from tests.support.django_admin.site import TASKS, serving
from tests.support.receiver.apps.jobs import app
from tests.support.receiver.celery_apps.failing_jobs import charge, echo
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401 - fixtures

# ruff: noqa: F811 - the fixtures are imported

MOUNT = TASKS.rstrip("/")
SITES = "tests.support.receiver.programs.mounted_dashboard"
GUNICORN = f"gunicorn --no-control-socket --bind fd://{{fd}} {SITES}:flask_app()"
SERVERS = {
    "uvicorn": f"uvicorn --fd {{fd}} --lifespan off --no-access-log --factory {SITES}:fastapi_app",
    "preload": f"{GUNICORN} --preload --workers 2",
    "gevent": f"{GUNICORN} -k gevent",
}


@pytest.fixture
def served(embedded, monkeypatch, tmp_path):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", embedded.dsn.render())
    variables = {"PATH": os.environ["PATH"], "MOUNT": MOUNT, "SITE_DATABASE": embedded.dsn.render()}
    return lambda kind: serving(SERVERS[kind], tmp_path, variables)


async def test_a_user_of_the_application_cancels_a_task_while_no_worker_runs(embedded, served):
    await asyncio.to_thread(echo.apply_async, task_id="unwanted")
    async with served("uvicorn") as server, server.visitor() as visitor:
        assert (await visitor.get("list")).headers["Location"] == "/login"
        await visitor.http.get("/login?user=alice")
        question = await visitor.open((await visitor.open("task?id=unwanted")).link("Cancel"))
        assert (await visitor.open("change", question.form | {"csrf": "0" * 64})).status == 403

        await visitor.http.get("/login?user=viewer")
        assert "You may only look" in (await visitor.open("list")).text
        assert "You may not change tasks" in (await visitor.open("change", question.form)).text
        assert await embedded.sql("SELECT * FROM receiver_revocations") == []

        await visitor.http.get("/login?user=alice")
        assert "1 task was cancelled" in (await visitor.open("change", question.form)).text
        assert "by='alice' ids='unwanted'" in server.log.read_text()
        assert "by='alice' change='cancel: shop.echo unwanted'" in server.log.read_text()


@pytest.mark.long
@pytest.mark.parametrize("kind", SERVERS)
async def test_a_task_is_retried_in_a_browser(embedded, served, chromium, tmp_path, kind):
    (broken := tmp_path / "broken").touch()
    await asyncio.to_thread(charge.apply_async, (1041,), task_id="failing")
    async with (
        served(kind) as server,
        embedded.working("-c", "1", app="tests.support.receiver.celery_apps.failing_jobs:celery", BROKEN=str(broken)),
        server.visitor() as viewer,
        watched(chromium) as browser,
    ):
        await viewer.http.get("/login?user=viewer")
        await viewer.until("./", "1 task has failed")
        broken.unlink()
        page = browser.page
        await page.request.get(f"{server.url}/login?user=alice")
        await page.goto(server.url + MOUNT)
        await page.get_by_role("link", name="Retry shop.charge").click()
        await page.get_by_role("button", name="Retry").click()
        await viewer.until("task?id=failing", "Succeeded")
        assert "alice" in (await viewer.open("task?id=failing")).text


@pytest.mark.long
async def test_it_shows_an_app_with_a_separate_orbit(desk, monkeypatch):
    for name, value in desk.variables.items():
        monkeypatch.setenv(name, value)
    await desk.send(separate=echo.s())
    transport = httpx.ASGITransport(asgi_app(app, authorize=lambda _: ("alice", "view")))
    async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:
        assert "task?id=" in (await http.get("/list")).text
