"""What the ASGI app decides without a database: who may enter, which page is meant, and which forms count."""

import asyncio
import socket
import threading

import httpx
import pytest
from fastapi import FastAPI, HTTPException

from receiver import App
from receiver.dashboard import asgi, asgi_app, site
from receiver.dashboard.csrf import FormGuard

COOKIE = "receiver_dashboard_csrf"


async def alice(_):
    return "alice", "change"


def client(app, **options):
    return httpx.AsyncClient(transport=httpx.ASGITransport(app, **options), base_url="https://shop.test")


def mounted(authorize=alice, **options):
    app = FastAPI(**options)
    app.mount("/tasks", asgi_app(App(), authorize=authorize))
    return client(app)


@pytest.mark.parametrize("value", [None, True, "alice", ("alice", True), ("alice", "all"), ("", "view"), (7, "view")])
async def test_only_a_name_with_a_permission_admits(value, caplog):
    assert (await mounted(lambda _: value).get("/tasks/")).status_code == 403
    assert ("dashboard cannot authorize" in caplog.text) == (value is not None)


async def test_without_a_function_everybody_is_refused():
    assert (await client(asgi_app(App())).get("/")).status_code == 403


async def test_a_plain_function_runs_in_a_thread_and_its_exception_reaches_the_application():
    def authorize(_):
        assert threading.current_thread() is not threading.main_thread()
        raise HTTPException(401)

    assert (await mounted(authorize).get("/tasks/")).status_code == 401


@pytest.mark.filterwarnings("ignore:The `root_path` parameter is deprecated")
async def test_it_finds_its_pages_behind_a_proxy():
    for path in ("/tasks/frame.css", "/api/tasks/frame.css"):
        assert (await mounted(root_path="/api").get(path)).status_code == 200
    alone = client(asgi_app(App(), authorize=alice), root_path="/api/tasks")
    assert (await alone.get("/api/tasks")).headers["Location"] == "./tasks/"


async def test_a_form_needs_its_cookie_and_its_own_origin_in_any_process():
    first = await mounted().get("/tasks/missing")
    assert first.headers["Set-Cookie"].endswith("; HttpOnly; SameSite=Lax; Secure")
    assert "frame-ancestors 'none'" in first.headers["Content-Security-Policy"]
    assert first.headers["Cache-Control"] == "no-store"
    own_cookie = first.cookies[COOKIE]
    _, token = FormGuard(f"{COOKIE}={own_cookie}").field

    async def post(cookie=own_cookie, field=token, origin="same-origin", note=""):
        headers = {"Cookie": f"theme={{a b}}; {COOKIE}={cookie}", "Sec-Fetch-Site": origin}
        return (await mounted().post("/tasks/missing", data={"csrf": field, "note": note}, headers=headers)).status_code

    assert await post() == 404
    assert [await post(cookie="", field=""), await post(field="é"), await post(origin="same-site")] == [403] * 3
    assert await post(note="x" * 70_000) == 413


@pytest.fixture
def silent():
    """A port that never answers. asyncio's server would leak the connections that it is accepting when it is closed."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


@pytest.mark.medium
async def test_during_an_outage_every_request_ends_in_time_even_if_others_have_left(monkeypatch, silent):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", f"mysql://shop:secret@127.0.0.1:{silent.getsockname()[1]}/shop")
    monkeypatch.setattr(site, "REQUEST_TIMEOUT_S", 1)
    http = mounted()
    await http.get("/tasks/missing")  # imports the pages
    async with asyncio.timeout(8):  # less than ten rounds would take
        first, *others = (
            asyncio.create_task(http.get("/tasks/list")) for _ in range(10 * asgi.MAX_CONCURRENT_REQUESTS)
        )
        connection, _ = await asyncio.get_running_loop().sock_accept(silent)
        with connection:
            first.cancel()
            assert {answer.status_code for answer in await asyncio.gather(*others)} == {503}
