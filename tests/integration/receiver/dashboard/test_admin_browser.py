"""The dashboard in Django's admin, in a real browser, with gunicorn and a worker with an embedded Orbit."""

import os
from itertools import product

import pytest
from celery import chord

from receiver.celery.records.beat.lease import LEASE_NAME
from receiver.core.records.state import DATABASE_ID
from tests.support.browser import BIDI, SCREENSHOTS, watched
from tests.support.django_admin.site import PASSWORD, TASKS, installed
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps.failing_jobs import celery, charge, credit, echo, mail, ship
from tests.support.receiver.fixtures.beat_rows import JUST_RENEWED, write_entry, write_lease

pytestmark = pytest.mark.long

MARKUP = '<img src=x onerror="alert(1)">'
HOSTILE = f"{MARKUP}{BIDI}backwards"
SIZES = {"wide": {"width": 1280, "height": 860}, "narrow": {"width": 360, "height": 740}}


@pytest.fixture(scope="module")
async def site(mysql, tmp_path_factory):
    async with installed(mysql, tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture(scope="module")
async def worker(site):
    async with site.working("-c", "2") as worker:
        yield worker


@pytest.fixture(scope="module")
async def server(site, worker):
    async with site.served("threads") as server:
        yield server


@pytest.fixture
async def alice(site, server):
    site.broken.touch()
    async with server.visitor("alice") as alice:
        yield alice


async def log_in(tab, server):
    await tab.open(f"{server.url}/admin/")
    await tab.page.locator("#id_username").fill("alice")
    await tab.page.locator("#id_password").fill(PASSWORD)
    await enter(tab)


async def tab_to(tab, target):
    for _ in range(80):
        await tab.page.keyboard.press("Tab")
        if await target.evaluate("one => one === document.activeElement"):
            return
    pytest.fail(f"the keyboard does not reach {target}")


async def enter(tab):
    async with tab.page.expect_navigation(wait_until="load"):
        await tab.page.keyboard.press("Enter")


@pytest.fixture(scope="module")
async def busy(site, server):
    """A day in a small shop."""
    site.broken.touch()
    await site.send(
        *(echo.s(f"order-{number}") for number in range(4700, 4730)),
        *(charge.s(number) for number in range(4711, 4717)),
        *(mail.s(f"{name}@example.com").set(countdown=3600) for name in ("ann", "bo", "cy")),
        failed=charge.s(4721),
        review=ship.s(4702),
    )
    async with server.visitor("alice") as alice:
        await alice.until("task?id=failed", "Retry…")
        await alice.until("task?id=review", "needs a review")


async def test_screenshot_of_the_first_page(server, busy, alice, chromium):
    if os.environ.get(SCREENSHOTS):  # the charts lack the last minute
        await eventually(lambda: alice.open("./"), lambda page: "30 succeeded" in page.text, within_s=180)
    async with watched(chromium, viewport={"width": 1100, "height": 1130}) as tab:
        await log_in(tab, server)
        await tab.follow(tab.page.get_by_role("link", name="Tasks", exact=True))
        await tab.page.locator("#toggle-nav-sidebar").click()
        await tab.page.evaluate("scrollTo(0, 0)")
        assert "1 task needs a person" in await tab.text()
        await tab.keep("dashboard")


async def test_each_page_fits_and_follows_the_theme(site, server, busy, alice, chromium):
    await site.send(chord([echo.s(1), charge.s(4720)], echo.s().set(task_id="flow")), body=credit.s("ann"))
    await alice.until("task?id=body", "no wallet")
    await alice.until("task?id=flow", "those that hold it")
    first = await alice.open("./")
    pages = {
        "overview": "./",
        **{name: name for name in ("list", "workers", "schedules", "machinery")},
        **{name: f"task?id={name}" for name in ("failed", "review", "body", "flow")},
        "retry": first.link("Retry shop.charge"),
        "resolve": first.link("Resolve shop.ship"),
        "pause": first.link("Pause celery"),
        "run": "run?name=shop.tidy",
    }
    async with watched(chromium) as tab:
        await log_in(tab, server)
        for name, href in pages.items():
            await tab.open(server.url + TASKS + href)
            colours = set()
            for size, theme in product(SIZES, ("light", "dark")):
                await tab.page.set_viewport_size(SIZES[size])
                await tab.page.emulate_media(color_scheme=theme)
                assert await tab.overflow() == 0, (name, size)
                colours.add(await colour_of(tab))
            assert len(colours) == 2

        await tab.page.set_viewport_size(SIZES["wide"])
        dark = await colour_of(tab)
        await tab.page.locator(".theme-toggle").click()
        assert await colour_of(tab) != dark, "the admin's switch wins over the system"


async def test_celerys_schedule_fits_and_stays_text(site, server, chromium):
    (scope,) = await site.sql(
        "SELECT DISTINCT consumer_name, queue_id FROM receiver_state WHERE name = %s", DATABASE_ID
    )
    await write_entry(site.admin, scope, "tidy up")
    await write_entry(site.admin, scope, "celery.backend_cleanup", task="celery.backend_cleanup", runs=0)
    await write_entry(site.admin, scope, HOSTILE, task=f"shop.{HOSTILE}", schedule=HOSTILE, error="EncodeError")
    try:
        async with watched(chromium) as tab:
            await log_in(tab, server)
            for size, age_s in (("wide", JUST_RENEWED), ("narrow", 600)):
                await write_lease(site.admin, scope, age_s=age_s, worker=HOSTILE)
                await tab.page.set_viewport_size(SIZES[size])
                await tab.open(f"{server.url}{TASKS}schedules")
                assert (await tab.text()).count(MARKUP) == 4
                assert (await tab.page.locator("main img").count(), await tab.reversed_words()) == (0, []), size
                assert await tab.overflow() == 0, size
    finally:
        await site.sql("DELETE FROM receiver_state WHERE name = %s", LEASE_NAME)


async def colour_of(tab):
    return await tab.page.locator("#dashboard").evaluate("one => getComputedStyle(one).color")


@pytest.mark.parametrize(("size", "theme"), [("wide", "dark"), ("narrow", "light")])
async def test_the_keyboard_leads_from_an_id_in_the_log_to_the_cause_and_a_retry(
    site, worker, server, alice, chromium, size, theme
):
    await site.send(**{size: charge.s(size)})
    await worker.logged(lambda line: line["level"] == "error" and f"shop.charge[{size}]" in line["message"])
    await alice.until(f"task?id={size}", "Retry…")
    site.broken.unlink()
    async with watched(chromium, viewport=SIZES[size], color_scheme=theme) as tab:
        await log_in(tab, server)
        await tab_to(tab, tab.page.get_by_role("link", name="Tasks", exact=True))
        await enter(tab)
        await tab_to(tab, tab.page.locator("#dashboard-search"))
        await tab.page.keyboard.type(size)
        await enter(tab)
        assert f"ConnectionError: no answer for {size}" in await tab.text()
        await tab_to(tab, tab.page.get_by_role("link", name="Retry"))
        await enter(tab)
        await tab_to(tab, tab.page.get_by_role("button", name="Retry"))
        await enter(tab)
        await tab.page.locator("#dashboard .state.succeeded").wait_for()  # the page renews itself
        assert "alice" in await tab.text()


async def test_arguments_names_and_tracebacks_stay_text_and_a_double_click_acts_once(site, server, alice, chromium):
    await site.send(hostile=charge.s(HOSTILE), misnamed=celery.signature(HOSTILE))
    await alice.until("task?id=hostile", "Retry…")
    before = await site.recorded()
    async with watched(chromium, viewport=SIZES["narrow"]) as tab:
        await log_in(tab, server)
        for href in ("list", "task?id=misnamed", "task?id=hostile"):
            await tab.open(server.url + TASKS + href)
            assert MARKUP in await tab.text()
            assert (await tab.page.locator("main img").count(), await tab.reversed_words()) == (0, []), href
            assert await tab.overflow() == 0, href
        site.broken.unlink()
        await tab.follow(tab.page.get_by_role("link", name="Retry"))
        async with tab.page.expect_navigation(wait_until="load"):
            await tab.page.get_by_role("button", name="Retry").dblclick()
        assert "1 task was retried" in await tab.text()
        assert await site.recorded() == [*before, "alice: retry: shop.charge hostile"]
        await alice.until("task?id=hostile", "succeeded")
        assert (await alice.open("task?id=hostile")).text.count("Retried") == 1
