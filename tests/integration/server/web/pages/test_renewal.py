"""An open page after its node has stopped. It has a file of its own, because Orbit must have no problem at first."""

import pytest

from tests.integration.server.web.pages.test_views import served
from tests.support.browser import watched


@pytest.mark.long
async def test_a_verdict_that_cannot_be_renewed_is_withdrawn(node, platform_dsn, chromium):
    async with watched(chromium) as browser:
        async with served(node, platform_dsn) as url:
            await browser.open(url)
            assert "Everything works" in await browser.text()
        await browser.page.get_by_role("alert").wait_for()
        assert "works" not in (await browser.text() + await browser.page.title()).lower()
        assert (await browser.page.locator("link[rel=icon]").get_attribute("href")).endswith("plain.svg")
        browser.complaints.clear()  # the browser mentions the failed request
