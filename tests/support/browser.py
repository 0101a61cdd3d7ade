"""A real browser without a window, for the pages. It reports each console message and each request to another host."""

from __future__ import annotations

import os
import shutil
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import pytest

from tests.support.checkout import ROOT
from tests.support.page_login import LOGIN

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from playwright.async_api import Browser, Locator, Page

OPTIONS: Final = (
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)
SCREENSHOTS: Final = "WRITE_SCREENSHOTS"
"""`nox -s screenshots` sets this variable. Otherwise, the images in docs/ would change with each run."""
SCREENSHOT_BYTES: Final = 150_000

BIDI: Final = "\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u2066\u2067\u2068\u2069\u202e"
"""All of Unicode's controls of direction. The last one reverses the text after it."""

_REVERSED: Final = """() => {
  const found = [], range = new Range(), texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text; (text = texts.nextNode()); ) {
    const box = (at) => (range.setStart(text, at), range.setEnd(text, at + 1), range.getBoundingClientRect());
    for (const word of text.data.matchAll(/[a-z]{2,}/g)) {
      const first = box(word.index), second = box(word.index + 1);
      if (first.top === second.top && first.left > second.left) found.push(word[0]);
    }
  }
  return found;
}"""
_OVERFLOW: Final = "document.documentElement.scrollWidth - document.documentElement.clientWidth"


@dataclass
class Watched:
    """A page, and everything that a page must not do. `complaints` must be empty at the end."""

    page: Page
    complaints: list[str] = field(default_factory=list)

    async def open(self, url: str) -> None:
        """Open a page, and wait until it and its files are there."""
        await self.page.goto(url, wait_until="load")

    async def follow(self, link: Locator) -> None:
        """Click, and wait for the whole of the next page. `click` alone returns when its first bytes have arrived."""
        async with self.page.expect_navigation(wait_until="load"):
            await link.click()

    async def text(self) -> str:
        """What a person reads."""
        return await self.page.inner_text("main")

    async def overflow(self) -> int:
        """By how many pixels the page can be scrolled sideways."""
        return int(await self.page.evaluate(_OVERFLOW))

    async def reversed_words(self) -> list[str]:
        """The Latin words that are drawn from right to left."""
        return list(await self.page.evaluate(_REVERSED))

    async def keep(self, name: str) -> None:
        """Write docs/images/NAME.png, if somebody has asked for it."""
        if os.environ.get(SCREENSHOTS):
            path = ROOT / "docs/images" / f"{name}.png"
            await self.page.screenshot(path=path)
            assert path.stat().st_size < SCREENSHOT_BYTES


@pytest.fixture(scope="module")
async def chromium() -> AsyncIterator[Browser]:
    """Debian's Chromium. Without it, the test is skipped, but fails on a build service."""
    path = shutil.which("chromium")
    if path is None:
        missing = "needs the program chromium; on Debian, install the package chromium"
        if os.environ.get("CI") == "true":
            pytest.fail(missing)
        pytest.skip(missing)
    from playwright.async_api import async_playwright  # slow, and most tests need no browser

    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=path, args=list(OPTIONS))
        yield browser
        await browser.close()


@asynccontextmanager
async def watched(browser: Browser, **options: Any) -> AsyncIterator[Watched]:
    """Open an empty page. At the end, fail if a page wrote to the console or asked another host."""
    options.setdefault("viewport", {"width": 1000, "height": 700})
    options.setdefault("http_credentials", LOGIN)
    context = await browser.new_context(**options)
    page = await context.new_page()
    found = Watched(page)
    page.on("console", lambda message: found.complaints.append(f"console: {message.text}"))
    page.on("pageerror", lambda error: found.complaints.append(f"error: {error}"))
    page.on(
        "request",
        lambda request: (
            None if urlsplit(request.url).hostname == "127.0.0.1" else found.complaints.append(f"asked {request.url}")
        ),
    )
    try:
        yield found
    finally:
        await context.close()
    assert found.complaints == []
