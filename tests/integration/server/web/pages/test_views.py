"""The operator's page in a real browser."""

from __future__ import annotations

import html
import json
import re
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.mysql.statement import Statement
from orbit.page.access import Access
from orbit.protocol.json.values import new_id
from orbit.runtime.monitor import Address
from orbit.sdk import Credentials, OrbitClient, Secret
from orbit.server.records import browse
from orbit.server.run.monitor import Monitor
from orbit.server.services.sums import add_up
from orbit.server.web.pages import views
from orbit.server.web.pages.views import page as serve
from tests.support.browser import BIDI, watched
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH, PASSWORD
from tests.support.platform.history import RAISED, add_ended
from tests.support.platform.nodes import Api, fresh_credentials, refusing_database
from tests.support.receiver.fixtures.process import cancelled_task, subscribe

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from playwright.async_api import Browser

    from tests.support.platform.nodes import Node

pytestmark = pytest.mark.oceanbase


BAD = "<script>document.title = 'broken'</script>"


@pytest.fixture(autouse=True)
def _time_to_plan(monkeypatch):
    """On a busy machine, OceanBase needs a page's whole time for the first run of its queries."""
    monkeypatch.setattr(views, "ANSWER_S", 30.0)


@asynccontextmanager
async def served(node: Node, dsn: DSN) -> AsyncIterator[str]:
    """Serve the page of a node. Yields its URL."""
    monitor = Monitor(node.platform, node.app.state.sweeper)
    async with serve(Access(Address("127.0.0.1", 0), PASSWORD), dsn, node.platform, monitor.depths) as bound:
        yield f"http://{bound}"
    await monitor.close()


async def expire(dsn: DSN, subscription_id: str, count: int) -> None:
    """Use up all attempts of some deliveries."""
    await named_rows(
        dsn,
        "UPDATE deliveries SET state = 'EXPIRED', attempts = 10 WHERE subscription_id = %s LIMIT %s",
        subscription_id,
        count,
    )


async def reviewed_task(api: Api, dsn: DSN, **given: Any) -> str:
    """A task with three attempts, after which nobody knows what was done."""
    task_id: str = (await api.submit(**given)).json()["task"]["task_id"]
    await named_rows(
        dsn,
        "UPDATE tasks SET state = 'NEEDS_REVIEW', attempt_count = 3, retry_max_attempts = 3, effect_uncertain = 1,"
        " error_code = 'LEASE_EXPIRED',"
        " created_at = UTC_TIMESTAMP(6) - INTERVAL 100 SECOND, updated_at = UTC_TIMESTAMP(6) - INTERVAL 9 SECOND"
        " WHERE task_id = %s",
        task_id,
    )
    for epoch, begin, start, end, outcome, code, decision in (
        (1, 98, 97, 80, "FAILED", "TIMEOUT", "RETRYABLE_FAILURE"),
        (2, 70, None, 50, None, "LEASE_EXPIRED", "UNSTARTED_LEASE_EXPIRED"),
        (3, 48, 47, 9, "UNKNOWN", "LEASE_EXPIRED", "RECONCILIATION_REQUIRED"),
    ):
        await named_rows(
            dsn,
            "INSERT INTO attempts (attempt_id, task_id, queue_id, instance_id, epoch, state, lease_secret_sha256, node,"
            " leased_at, lease_until, started_at, ended_at, outcome, error_code, decision) VALUES (%s, %s, %s, %s, %s,"
            " 'ENDED', REPEAT('5ec2e7', 10), 'node', UTC_TIMESTAMP(6) - INTERVAL %s SECOND, UTC_TIMESTAMP(6),"
            " UTC_TIMESTAMP(6) - INTERVAL %s SECOND, UTC_TIMESTAMP(6) - INTERVAL %s SECOND, %s, %s, %s)",
            *(new_id(), task_id, api.queue_id, new_id(), epoch, begin, start, end, outcome, code, decision),
        )
    return task_id


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_screenshot(node: Node, platform_dsn: DSN, chromium: Browser) -> None:
    """The images in docs/operations.md show a queue with a task that needs a review, and this task."""
    shop = await fresh_credentials(
        platform_dsn, application="shop", namespace="default", environment="production", queue="orders"
    )
    async with Api(node.base_url, shop) as api:
        subscription_id = await subscribe(api)
        for _ in range(6):
            await cancelled_task(api)
        for _ in range(4):
            await api.submit(handler="invoice.send")
        task_id = await reviewed_task(api, platform_dsn, handler="invoice.send")
    await named_rows(platform_dsn, "UPDATE tasks SET error_code = 'HANDLER_RAISED' WHERE task_id = %s", task_id)
    raised = "UPDATE attempts SET error_code = 'HANDLER_RAISED', result = %s WHERE task_id = %s AND epoch = 3"
    await named_rows(platform_dsn, raised, json.dumps(RAISED), task_id)
    await add_ended(
        platform_dsn,
        task_id,
        range(3_000),
        state="IF(n < 12, 'NEEDS_REVIEW', 'SUCCEEDED')",
        handler="IF(n < 12 OR MOD(n, 3), 'invoice.send', 'stock.sync')",
        ago_s="70 + IF(n < 12, n * 50, POW(RAND(n * n), 2) * 80000)",
    )
    await add_up(node.platform.pool, 30)
    async with OrbitClient(
        node.base_url, Credentials(queue_id=shop["queue_id"], token=Secret(shop["token"]))
    ) as client:
        await client.schedule("stock", "stock.sync", 1, cron="30 2 * * *")
        await client.run_schedule("now", "stock")
    await expire(platform_dsn, subscription_id, 2)
    async with served(node, platform_dsn) as url, watched(chromium, viewport={"width": 960, "height": 968}) as browser:
        await browser.open(url)
        assert "orders" in await browser.text()
        assert re.search(
            "stock.*02:30:00.*waiting", await browser.page.get_by_role("region", name="Schedules").inner_text()
        )
        assert await browser.overflow() == 0
        await browser.keep("platform-page")
        await browser.page.set_viewport_size({"width": 960, "height": 755})
        await browser.open(f"{url}/find?id={task_id}")
        text = await browser.text()
        assert "invoice.send" in text
        assert f"orbit task resolve {task_id}" in text
        await browser.keep("task-page")


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_a_queue_leads_to_all_its_schedules(
    node: Node, platform_dsn: DSN, credentials: dict[str, Any], chromium: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, "SCHEDULES", 3)
    own = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    async with (
        OrbitClient(node.base_url, own) as client,
        served(node, platform_dsn) as url,
        watched(chromium) as browser,
    ):
        nightly = await client.schedule("nightly", "report.build", "Personal", cron="30 2 * * *", zone="Europe/Berlin")
        for name in ("stock", "w" * 64, "yearly"):
            await client.schedule(name, "stock.sync", 1, every_s=5_400)
        await client.run_schedule("now", "nightly")
        await client.pause_schedule("stock")
        failing = "UPDATE schedules SET last_error = %s WHERE queue_id = %s AND name = 'nightly'"
        await named_rows(platform_dsn, failing, BAD, own.queue_id)
        await browser.open(url)
        assert "A schedule fails" in await browser.text()
        await browser.open(f"{url}/find?id={own.queue_id}")
        await browser.follow(browser.page.get_by_role("link", name="Schedules"))
        await browser.page.wait_for_url("**view=schedules")
        text = await browser.text()
        for shown in (BAD, "30 2 * * * Europe/Berlin", nightly.next_times[0][:10], "paused", "1 h 30 min"):
            assert shown in text
        assert "Personal" not in text
        assert "yearly" not in text
        await browser.page.set_viewport_size({"width": 360, "height": 700})
        assert await browser.overflow() == 0
        await browser.follow(browser.page.get_by_role("link", name="More schedules"))
        await browser.page.get_by_text("yearly").wait_for()
        await client.delete_schedule("nightly")


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_each_problem_leads_to_its_rows_and_foreign_text_stays_text(
    node: Node, platform_dsn: DSN, api: Api, chromium: Browser
) -> None:
    subscription_id = await subscribe(api)
    cancelled = await cancelled_task(api)
    task_id = await reviewed_task(api, platform_dsn, payload={"name": "Personal Data"})
    await named_rows(platform_dsn, "UPDATE tasks SET handler = %s WHERE task_id = %s", BAD, task_id)
    await expire(platform_dsn, subscription_id, 1)
    async with served(node, platform_dsn) as url, watched(chromium) as browser:
        page = browser.page
        await browser.open(url)
        assert await page.title() != "broken"
        row = (
            page.get_by_role("region", name="Queues")
            .get_by_role("row")
            .filter(has=page.locator(f"a[href*='{api.queue_id}']"))
        )
        await browser.follow(row.get_by_role("link", name="1", exact=True))
        assert await page.get_by_role("link", name="needs review").get_attribute("aria-current") == "page"
        assert BAD in await browser.text()
        await browser.follow(page.get_by_role("link", name=task_id[-8:]))
        text = await browser.text()
        assert "This task needs your decision." in text
        assert "AsyncResult" not in text
        assert "It is not tried again, because nobody knows what it has already done." in text
        assert "succeeded" not in await page.locator(".state").all_inner_texts()
        assert "Personal Data" not in await page.content()
        await browser.follow(page.get_by_role("link", name="Show them"))
        assert "Personal Data" in await browser.text()
        assert "5ec2e7" not in await page.content()

        await browser.open(f"{url}/find?id={subscription_id}")
        assert f"orbit sub grant-expired {subscription_id} --attempts 5" in await browser.text()
        await browser.follow(page.get_by_role("link", name=cancelled[-8:]))
        assert "expired" in await browser.text()


async def test_the_tasks_of_a_queue_are_listed_page_by_page(
    node: Node, platform_dsn: DSN, api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, "TASKS", 3)
    submitted = [(await api.submit()).json()["task"]["task_id"] for _ in range(4)]
    submitted += [await cancelled_task(api) for _ in range(3)]
    # Several tasks can change at the same time.
    await named_rows(
        platform_dsn, "UPDATE tasks SET updated_at = created_at - INTERVAL 1 HOUR WHERE queue_id = %s", api.queue_id
    )
    await named_rows(
        platform_dsn, "UPDATE tasks SET updated_at = %s WHERE queue_id = %s LIMIT 4", "2026-01-31", api.queue_id
    )
    found: list[str] = []
    async with served(node, platform_dsn) as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        link = f"find?id={api.queue_id}"
        while link:
            page = (await client.get(link)).raise_for_status().text
            found += re.findall(r'class="id" href="find\?id=(\w+)"', page)
            older = re.search(r'href="([^"]*)">Older tasks', page)
            link = "" if older is None else html.unescape(older[1])
        assert (await client.get(f"find?id={api.queue_id}&state=ODD")).status_code == 400
    assert sorted(found) == sorted(submitted)


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_it_works_on_a_phone_without_scripts(node: Node, platform_dsn: DSN, api: Api, chromium: Browser) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await expire(platform_dsn, subscription_id, 1)
    task_id = await reviewed_task(api, platform_dsn)
    phone = {"viewport": {"width": 320, "height": 640}, "java_script_enabled": False, "color_scheme": "dark"}
    async with served(node, platform_dsn) as url, watched(chromium, **phone) as browser:
        for path in ("", *(f"find?id={one}" for one in (api.queue_id, task_id, subscription_id))):
            await browser.open(f"{url}/{path}")
            assert await browser.overflow() <= 0, path
            assert await browser.page.get_by_role("heading", level=1).count() == 1
        await browser.page.get_by_label("Task, event or queue").fill(task_id)
        await browser.page.keyboard.press("Enter")
        await browser.page.get_by_role("heading", name=f"Task {task_id}").wait_for()


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_an_outage_of_the_database_is_explained(node: Node, chromium: Browser) -> None:
    with refusing_database("hunter22") as nowhere:
        pool = LanePool(nowhere, 1, name="test")
        platform = replace(node.platform, pool=pool)
        monitor = Monitor(platform, node.app.state.sweeper)
        access = Access(Address("127.0.0.1", 0), PASSWORD)
        async with serve(access, nowhere, platform, monitor.depths) as bound, watched(chromium) as browser:
            for path in ("", f"find?id={new_id()}"):
                await browser.open(f"http://{bound}/{path}")
                assert "The database does not answer" in await browser.text()
                assert "hunter22" not in await browser.page.content()
        await monitor.close()
        await pool.close()


STATEMENTS = {name: one for name, one in vars(browse).items() if isinstance(one, Statement)}


@pytest.mark.not_on_oceanbase
@pytest.mark.parametrize("name", STATEMENTS)
async def test_no_question_reads_a_whole_table(platform_dsn: DSN, api: Api, name: str) -> None:
    if name in {"STUCK", "RETRIES"}:  # of a table that it believes to be almost empty, MySQL reads no range
        for _ in range(20):
            await subscribe(api)
        await cancelled_task(api)
        await named_rows(platform_dsn, "ANALYZE TABLE deliveries")
    given: dict[str, Any] = dict.fromkeys(STATEMENTS[name].names, "0" * 32)
    given |= {"at": "2026-01-31", "states": ["FAILED"], "count": 3}
    sql = STATEMENTS[name].sql({one: given[one] for one in STATEMENTS[name].names}).decode()
    (row,) = await named_rows(platform_dsn, f"EXPLAIN FORMAT=TREE {sql}")
    (plan,) = row.values()
    assert not re.findall(
        r"(?:Table|Index|index) scan on (?:tasks|deliveries|attempts|events|evidence|audit)\b", plan
    ), plan


@pytest.mark.not_on_oceanbase
@pytest.mark.long
async def test_controls_of_direction_reverse_nothing(
    node: Node, platform_dsn: DSN, api: Api, chromium: Browser
) -> None:
    payload = {"name": f"שלום{BIDI}", "next": "member"}
    task_id = (await api.submit(payload=payload, labels={"file": f"{BIDI}fdp.exe"})).json()["task"]["task_id"]
    async with served(node, platform_dsn) as url, watched(chromium) as browser:
        await browser.open(f"{url}/find?id={task_id}&text=1")
        assert await browser.reversed_words() == []
        text = await browser.text()
        assert "fdp.exe" in text
        assert "שלום" in text
        assert not set(BIDI) & set(text)
        assert json.loads(await browser.page.locator("pre").last.inner_text()) == payload


async def test_control_characters_are_shown_as_text(node: Node, platform_dsn: DSN, api: Api) -> None:
    text = "a\x00\x1b[2J\x7f\x85\u2028\u200b\r\n\tb"
    task_id = (await api.submit(payload={"text": text}, labels={"file": text})).json()["task"]["task_id"]
    async with served(node, platform_dsn) as url:
        page = html.unescape((await api.http.get(f"{url}/find?id={task_id}&text=1", auth=AUTH)).text)
    assert page.replace("\n", "").isprintable()
    assert json.loads('"' + re.findall("Label file</dt><dd>(.*?)</dd>", page)[0] + '"') == text
    assert json.loads(re.findall("Payload</h3>.<pre[^>]*>(.*?)</pre>", page, re.DOTALL)[0]) == {"text": text}


async def test_waiting_failures_are_shown_as_such_with_their_cause_as_text(
    node: Node, platform_dsn: DSN, api: Api
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'LEASED', attempts = 1, epoch = 1, spent = 2, cause = %s,"
        " lease_until = UTC_TIMESTAMP(6) + INTERVAL 1 HOUR WHERE subscription_id = %s",
        BAD,
        subscription_id,
    )
    event_id = (await api.http.get(f"/v1/subscriptions/{subscription_id}/failures")).json()["causes"][0]["event_id"]
    async with (
        served(node, platform_dsn) as url,
        httpx.AsyncClient(auth=AUTH, trust_env=False, follow_redirects=True) as http,
    ):
        pages = [(await http.get(f"{url}/find", params={"id": one})).text for one in (subscription_id, event_id)]
    for text in pages:
        assert BAD not in text
        assert BAD in html.unescape(text)
        assert "state delayed" in text
        assert "state leased" not in text
    assert "Failures by cause" in pages[0]


async def test_a_closed_subscription_is_not_shown_as_paused(node: Node, api: Api, platform_dsn: DSN) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await api.http.post(f"/v1/subscriptions/{subscription_id}/pause")
    async with served(node, platform_dsn) as url, httpx.AsyncClient(auth=AUTH, follow_redirects=True) as http:
        paused = (await http.get(f"{url}/find?id={subscription_id}")).text
    await api.http.post(f"/v1/subscriptions/{subscription_id}/close", json={})
    async with served(node, platform_dsn) as url, httpx.AsyncClient(auth=AUTH, follow_redirects=True) as http:
        overview, closed = [(await http.get(f"{url}/{path}")).text for path in ("", f"find?id={subscription_id}")]

    assert f"orbit sub close {subscription_id}" in paused
    assert ("It is closed" in closed, "sub resume" in closed) == (True, False)
    assert ("Subscriptions" in overview, subscription_id in overview) == (True, False)
