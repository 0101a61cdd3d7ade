"""The dashboard is readable in the usual themes of Django's admin. `nox -s themes` installs them, and runs this."""

from itertools import product

import pytest

from tests.integration.receiver.dashboard.test_admin_browser import enter, site  # noqa: F401 - a fixture
from tests.support.browser import watched
from tests.support.django_admin.site import PASSWORD, TASKS
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps.failing_jobs import charge, echo, ship

# ruff: noqa: F811 - the fixture

SCHEMES = ("light", "dark")
SWITCHES = {
    "": "scheme => { document.documentElement.dataset.theme = scheme }",
    "grappelli": "scheme => { document.documentElement.dataset.theme = scheme }",
    "jazzmin": "scheme => { document.documentElement.dataset.bsTheme = scheme }",
    "unfold": "scheme => { Alpine.$data(document.documentElement).adminTheme = scheme }",
}
"""What each theme's own switch does. The first is Django's."""

# A canvas turns any notation of colours into sRGB, and blends backgrounds. WCAG's level AA needs a contrast of 4.5.
MEASURE = """() => {
  document.getAnimations().forEach((animation) => animation instanceof CSSTransition && animation.finish());
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const luminance = (colours) => {
    for (const colour of colours) { canvas.fillStyle = colour; canvas.fillRect(0, 0, 1, 1); }
    const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map((value) => (value / 255) ** 2.2);
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  };
  const behind = (node) => node ? [...behind(node.parentElement), getComputedStyle(node).backgroundColor] : ["white"];
  const dashboard = document.getElementById("dashboard"), unreadable = [];
  for (const node of dashboard.querySelectorAll(":not(.unseen, .sr-only, option, svg *)")) {
    const hasText = [...node.childNodes].some((child) => child instanceof Text && child.data.trim());
    if (!node.checkVisibility() || !(hasText || node.matches("input:not([type]), select"))) continue;
    const ratio = luminance([...behind(node), getComputedStyle(node).color]) / luminance(behind(node));
    const isCut = !node.matches("input") && node.scrollWidth > node.clientWidth + 1;
    if (Math.max(ratio, 1 / ratio) < 4.5 || isCut) unreadable.push(node.outerHTML.slice(0, 80));
  }
  return { scheme: getComputedStyle(dashboard).colorScheme, unreadable };
}"""


@pytest.fixture(scope="module")
async def tasks(site):
    site.broken.touch()
    await site.send(echo.s(1), failed=charge.s(4721), review=ship.s(4702))
    ended = "SELECT 1 FROM receiver_results WHERE state = 'FAILURE'"
    async with site.working("-c", "2"):
        await eventually(lambda: site.sql(ended), lambda rows: len(rows) == 2)


@pytest.mark.parametrize("theme", SWITCHES)
async def test_each_page_is_readable_and_follows_the_themes_switch(site, tasks, chromium, theme):
    wrong = {}
    async with (
        site.served("threads", SITE_THEME=theme) as server,
        watched(chromium, viewport={"width": 1280, "height": 800}) as tab,
    ):
        await tab.open(f"{server.url}/admin/")
        await tab.page.locator("[name=username]").fill("alice")
        await tab.page.locator("[name=password]").fill(PASSWORD)
        await enter(tab)
        for href in ("./", "list", "task?id=failed", "change?state=needs_review&do=resolve&all=on"):
            await tab.open(server.url + TASKS + href)
            for of_system, scheme in product(SCHEMES, SCHEMES):
                await tab.page.emulate_media(color_scheme=of_system)
                await tab.page.evaluate("new Promise(requestAnimationFrame)")  # a theme can listen to that change
                await tab.page.evaluate(SWITCHES[theme], scheme)
                if (found := await tab.page.evaluate(MEASURE)) != {"scheme": scheme, "unreadable": []}:
                    wrong[href, of_system, scheme] = found
        tab.complaints[:] = [text for text in tab.complaints if not text.startswith("console: ")]  # Grappelli logs
    assert wrong == {}
