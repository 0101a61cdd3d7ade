"""The example with Django and Celery: each event is booked once, and an operator can repair one that has failed."""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import httpx
import pytest

from examples.webhooks.sender import deliver, payment
from tests.support.browser import watched
from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually

EXAMPLE = ROOT / "examples/webhooks"
SECRET = "whsec_only_for_the_demo"
MARKUP = "<img/src=x/onerror=alert(1)>"


@asynccontextmanager
async def running_demo(mysql, *arguments):
    database = await asyncio.to_thread(mysql.create_database, "webhooks")
    variables = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "ORBIT_RECEIVER_DSN": database.admin.render(),
    }
    process = await asyncio.create_subprocess_exec(
        "sh", EXAMPLE / "demo.sh", *arguments, env=variables, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
        await process.communicate()


async def test_the_demo_books_each_event_once(mysql):
    async with running_demo(mysql) as process:
        printed = (await process.communicate())[0].decode()

    assert process.returncode == 0
    assert printed.count("answers=200,200,200\n") == 3
    assert "event=evt_3 state=FAILURE\n" in printed
    last_lines = "".join(printed.splitlines(keepends=True)[-2:])
    assert f"```text\n{last_lines}```" in (EXAMPLE / "README.md").read_text()


@pytest.fixture(scope="module")
async def login(mysql):
    """The URL, the user and the password of a demo that waits for its operator."""
    async with running_demo(mysql, "--admin") as process:
        while not (line := await process.stdout.readline()).startswith(b"url="):
            assert line, "the demo has ended"
        yield dict(field.split("=") for field in line.decode().split())


@pytest.fixture
def endpoint(login):
    return login["url"].replace("/admin/", "/webhooks/stripe/")


@pytest.fixture
async def operator(login, chromium):
    async with watched(chromium) as tab:
        await tab.page.route("**/favicon.ico", lambda route: route.fulfill(status=204))
        await tab.open(login["url"])
        await tab.page.get_by_label("Username").fill(login["user"])
        await tab.page.get_by_label("Password").fill(login["password"])
        await tab.follow(tab.page.get_by_role("button", name="Log in"))
        yield Operator(tab, login["url"])


class Operator:
    def __init__(self, tab, admin_url):
        self.tab = tab
        self.page = tab.page
        self.admin_url = admin_url

    async def search(self, section, field, text):
        await self.tab.open(self.admin_url)
        await self.tab.follow(self.page.get_by_role("link", name=section, exact=True))
        await self.page.locator(field).fill(text)
        async with self.page.expect_navigation(wait_until="load"):
            await self.page.keyboard.press("Enter")
        return await self.tab.text()

    async def find_event(self, event_id):
        return await self.search("Tasks", "#dashboard-search", event_id)

    async def booked_cents(self, event_id):
        await self.search("Bookings", "#searchbar", event_id)
        return await self.page.locator("td.field-cents").all_inner_texts()

    async def add_order(self, reference):
        await self.tab.open(f"{self.admin_url}payments/order/add/")
        await self.page.get_by_label("Reference").fill(reference)
        await self.tab.follow(self.page.get_by_role("button", name="Save", exact=True))


@pytest.mark.long
@pytest.mark.parametrize(
    ("event_id", "order"), [("evt_3", "order-2"), (f"evt_{MARKUP}", f"</pre>{MARKUP}")], ids=["plain", "html"]
)
async def test_an_operator_repairs_a_failed_event(operator, endpoint, event_id, order):
    tab, page = operator.tab, operator.page
    answer = await asyncio.to_thread(deliver, endpoint, payment(event_id, order, 700), SECRET)
    assert answer.status_code == 200
    await eventually(lambda: operator.find_event(event_id), lambda text: "DoesNotExist" in text)
    assert await operator.booked_cents(event_id) == []
    await operator.add_order(order)

    await operator.find_event(event_id)
    arrival = await page.get_by_role("region", name="from stripe").inner_text()
    assert arrival.split()[:5] == ["Source", "stripe", "Key", event_id, "Arrived"]
    assert await page.locator("#dashboard img").count() == 0

    await tab.follow(page.get_by_role("link", name="payments.tasks.process_event"))
    assert f'"order": "{order}"' in await tab.text()
    assert await page.locator("#dashboard img").count() == 0

    await tab.follow(page.get_by_role("link", name="Retry"))
    await tab.follow(page.get_by_role("button", name="Retry"))
    await page.locator("#dashboard .state.succeeded").wait_for()
    assert await operator.booked_cents(event_id) == ["700"]


@pytest.mark.long
async def test_an_event_without_a_valid_signature_does_not_take_the_key(operator, endpoint):
    invalid = payment("evt_4", "order-1", 1)
    unsigned = await asyncio.to_thread(httpx.post, endpoint, json=invalid, trust_env=False, timeout=30)
    wrong_secret = await asyncio.to_thread(deliver, endpoint, invalid, "whsec_other")
    valid = await asyncio.to_thread(deliver, endpoint, payment("evt_4", "order-1", 900), SECRET)

    assert [answer.status_code for answer in (unsigned, wrong_secret, valid)] == [400, 400, 200]
    assert await eventually(lambda: operator.booked_cents("evt_4")) == ["900"]
