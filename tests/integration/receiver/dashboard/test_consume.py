"""An operator of `receiver consume` repairs a failed result in a real browser, with a separate Orbit."""

import json
import re
from contextlib import asynccontextmanager

import httpx
import pytest

from orbit.protocol.http.permissions import Permission
from orbit.protocol.json.values import new_id
from orbit.sdk import Credentials, OrbitClient, Secret
from tests.support.browser import watched
from tests.support.checkout import ROOT
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.dashboard import Shown
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables, subscribe
from tests.support.sdk.runners import quick, running

MINIMAL = [Permission.EVENTS_READ, Permission.EVENTS_CONSUME]
AS_IN_THE_GUIDE = [*MINIMAL, Permission.EVENTS_MANAGE, Permission.TASKS_READ, Permission.TASKS_SUBMIT]
LOGIN = {"username": "alice", "password": "a password of some length"}
MARKUP = "<img src=x onerror=alert(1)>"
RELOCATE = "(main, folder) => main.innerHTML = main.innerHTML.replaceAll(folder, '/opt/shop')"


async def postpone(dsn, subscription_id, state):
    """Put off the automatic retry, so that only the button can store the result. Return whether that has worked."""
    delayed = "subscription_id = %s AND spent > 1"
    change = f"UPDATE deliveries SET state = %s, lease_until = '2999-01-01' WHERE {delayed} AND state = 'LEASED'"
    await named_rows(dsn, change, state, subscription_id)
    return await named_rows(
        dsn, f"SELECT 1 FROM deliveries WHERE {delayed} AND YEAR(lease_until) = 2999", subscription_id
    )


@pytest.fixture
def failing(tmp_path, node, receiver, platform_dsn):
    """Start a receiver whose handler has failed for `order-17`, and yield its page's URL."""

    @asynccontextmanager
    async def start(currency, permissions, delivery_state="LEASED"):
        await receiver.sql("CREATE TABLE rates (currency VARCHAR(64), rate INT)")
        await receiver.sql("CREATE TABLE payments (order_key VARCHAR(64), cents INT)")
        names = {"application": new_id(), "namespace": new_id()}
        credentials = await fresh_credentials(platform_dsn, **names)
        async with Api(node.base_url, credentials) as api:
            subscription_id = await subscribe(api, event_types=["task.succeeded"])
        runner = quick()
        runner.handler("order.pay", version="v1", payload_version="v1")(lambda payment, context: payment)
        mine = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
        async with OrbitClient(node.base_url, mine) as client, running(runner, client):
            task = await client.submit("order.pay", {"cents": 4250, "currency": currency}, key="order-17")
            await eventually(lambda: client.get_task(task.task_id), lambda task: task.state == "SUCCEEDED")
        narrow = await fresh_credentials(platform_dsn, **names, permissions=permissions)
        variables = receiver_variables(
            tmp_path, url=node.base_url, credentials=narrow, dsn=receiver.dsns.admin, subscription_id=subscription_id
        )
        variables["RECEIVER_HANDLER"] = "tests.support.receiver.money_without_probes:on_result"
        variables["RECEIVER_PAGE_TOKEN"] = LOGIN["password"]
        options = ("--page", "127.0.0.1:0", "--page-buttons")
        async with ReceiverProcess("consume", *options, variables=variables) as process:
            (line,) = await process.logged(message("page"))
            await eventually(lambda: receiver.sql("SELECT 1 FROM receiver_failures"))
            await eventually(lambda: postpone(platform_dsn, subscription_id, delivery_state))
            yield line["url"]
        assert currency not in json.dumps(process.log)

    return start


async def find(browser, url):
    await browser.open(url)
    await browser.page.get_by_label("Id or key").fill("order-17")
    await browser.follow(browser.page.get_by_role("button", name="Find"))


@pytest.mark.parametrize(
    ("permissions", "delivery_state"),
    [
        pytest.param(MINIMAL, "LEASED", id="minimal"),
        pytest.param(AS_IN_THE_GUIDE, "EXPIRED", id="guide", marks=pytest.mark.long),
    ],
)
async def test_a_failed_result_is_repaired_from_its_page(failing, receiver, chromium, permissions, delivery_state):
    async with (
        failing(MARKUP, permissions, delivery_state) as url,
        watched(chromium, http_credentials=LOGIN) as browser,
    ):
        page = browser.page
        await find(browser, url)
        assert "KeyError at " in await browser.text()
        assert "onerror" not in await page.content()

        await browser.follow(page.get_by_role("link", name="Show its result"))
        assert await page.locator(".message").inner_text() == f"KeyError: '{MARKUP}'"
        assert json.loads(await page.locator("h3:text-is('Result') + pre").inner_text())["currency"] == MARKUP
        assert "money.py" in (await page.locator(".traceback").inner_text()).split("File ")[1]
        assert await page.locator("img").count() == 0

        await receiver.sql("INSERT INTO rates VALUES (%s, 2)", MARKUP)
        await browser.follow(page.get_by_role("link", name="Retry"))
        assert await receiver.sql("SELECT * FROM payments") == []
        await browser.follow(page.get_by_role("button", name="Retry 1 result"))
        await page.locator(".headline .succeeded").wait_for(timeout=90_000)
        assert re.search("(?s)Rolled back.*Retry requested.*Committed", await browser.text())
    assert await receiver.sql("SELECT * FROM payments") == [{"order_key": "order-17", "cents": 8500}]


@pytest.mark.long
async def test_each_page_names_the_permission_that_it_lacks(failing):
    async with (
        failing("USD", MINIMAL, "EXPIRED") as url,
        httpx.AsyncClient(base_url=url, auth=tuple(LOGIN.values()), timeout=30) as client,
    ):
        for path in ("", "list", "list?state=failed", "find?id=order-17"):
            text = (await client.get(path)).raise_for_status().text
            assert ("tasks:read" in text, "KeyError" in text) == (True, True), path
        workers = (await client.get("workers")).text
        assert ("tasks:read" in workers, "No worker runs" in workers) == (True, False)
        assert "schedules:manage" in (await client.get("schedules")).text
        question = Shown(("", (await client.get("change?do=retry&all=on&state=failed")).text, 200))
        assert "events:manage" in (await client.post(question.action, data=question.form)).text
        assert (await client.get("", auth=("alice", "wrong"))).status_code == 401
        assert (await client.post("change", data={"do": "retry", "all": "on"})).status_code == 403


@pytest.mark.long
async def test_screenshot(failing, chromium):
    """The image in the README."""
    async with (
        failing("USD", MINIMAL) as url,
        watched(chromium, http_credentials=LOGIN, viewport={"width": 960, "height": 692}) as browser,
    ):
        await find(browser, url)
        await browser.follow(browser.page.get_by_role("link", name="Show its result"))
        await browser.page.locator("main").evaluate(RELOCATE, str(ROOT / "tests/support/receiver"))
        await browser.keep("failed-result")
        await browser.page.set_viewport_size({"width": 320, "height": 700})
        assert await browser.overflow() == 0
