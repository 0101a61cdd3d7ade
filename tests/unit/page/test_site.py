"""Serving pages: what each answer has, and that many requests do not keep the process from its work."""

from __future__ import annotations

import re
import time

import httpx
import pytest

from orbit.page.access import Access
from orbit.page.site import Content, Site
from orbit.runtime.monitor import Address, Request
from tests.support.checkout import ROOT
from tests.support.page_login import AUTH, PASSWORD

pytestmark = pytest.mark.lowest

HERE = Request("/", {}, {"host": "localhost"})


async def missing(_: Request) -> Content:
    return Content("missing.html", {})


def a_site() -> Site:
    return Site("orbit.page", {"/": missing})


async def test_a_browser_may_load_nothing_from_other_hosts() -> None:
    site = a_site()
    for path in ("/", "/page.css", "/page.js", "/good.svg"):
        page = await site.answer(Request(path, {}, HERE.headers))
        assert page.status == 200
        assert page.headers["Content-Security-Policy"].startswith("default-src 'none'; ")
        assert "unsafe" not in page.headers["Content-Security-Policy"]
        assert page.headers["X-Content-Type-Options"] == "nosniff"
    assert (await site.answer(Request("/../access.py", {}, HERE.headers))).status == 404


async def test_every_path_is_refused_to_somebody_without_access() -> None:
    async with a_site().served(Access(Address("127.0.0.1", 0), PASSWORD)) as bound, httpx.AsyncClient() as client:
        for path, status in (("/", 200), ("/page.css", 200), ("/other", 404)):
            assert (await client.get(f"http://{bound}{path}", auth=AUTH)).status_code == status
            assert (await client.get(f"http://{bound}{path}")).status_code == 401


async def test_pages_pause_when_their_burst_is_spent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit.page.share.BURST_S", 0.002)
    site = a_site()
    await site.answer(HERE)
    begun, used = time.monotonic(), time.thread_time()
    for _ in range(200):
        await site.answer(HERE)
    # Without pauses, the processor would be busy all the time.
    assert time.thread_time() - used < 0.5 * (time.monotonic() - begun)


def test_no_file_of_a_page_names_another_host() -> None:
    files = [
        path
        for package in ("orbit", "receiver")
        for kind in ("html", "css", "js", "svg")
        for path in (ROOT / package).rglob(f"*.{kind}")
    ]
    assert len(files) > 8
    for path in files:
        addresses = set(re.findall(r"(?:https?:)?//[\w.]+", path.read_text())) - {"http://www.w3.org"}
        assert addresses == set(), path
