"""`receiver dashboard` while results fail, and while the receiver, the database or Orbit is down."""
# ruff: noqa: F811 - the fixtures are imported

import asyncio
import re
import signal
from contextlib import asynccontextmanager
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from tests.integration.receiver.core.commands.test_failures import shop  # noqa: F401
from tests.integration.receiver.dashboard.test_consume import LOGIN, RELOCATE
from tests.support.browser import watched
from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.dashboard import Shown
from tests.support.receiver.fixtures.embedded import embedded, own_database  # noqa: F401
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome

OPTIONAL_TABS = {"Flows", "Workers", "Schedules"}


class Visitor:
    def __init__(self, process, url, client):
        self.process, self.url, self._client = process, url, client

    async def open(self, href, form=None):
        answer = await self._client.request("GET" if form is None else "POST", href, data=form)
        return Shown(("", answer.text, answer.status_code))

    async def press(self, href):
        question = await self.open(href)
        return await self.open(question.action, question.form)

    async def until(self, href, words):
        return await eventually(lambda: self.open(href), lambda page: words in page.text)


@asynccontextmanager
async def dashboard(variables, **process_options):
    variables = variables | {"RECEIVER_PAGE_TOKEN": LOGIN["password"], "RECEIVER_HANDLER": "is.not:imported"}
    command = ("dashboard", "--page", "127.0.0.1:0", "--page-buttons")
    async with ReceiverProcess(*command, variables=variables, **process_options) as process:
        (line,) = await process.logged(message("page"))
        options = {"auth": tuple(LOGIN.values()), "timeout": 30, "follow_redirects": True, "trust_env": False}
        async with httpx.AsyncClient(base_url=line["url"], **options) as client:
            yield Visitor(process, line["url"], client)


def counts_by_class(overview):
    """Return the number beside each cause, and the link to its list."""
    found = {}
    for label, href in overview.links:
        if label.replace(",", "").isdigit() and (cause := dict(parse_qsl(urlsplit(href).query)).get("cause")):
            found[cause.split()[0]] = int(label.replace(",", "")), href
    return found


@pytest.mark.long
@pytest.mark.parametrize("credential", ["narrow", pytest.param("variables", marks=pytest.mark.long)])
async def test_each_cause_has_its_true_count_and_its_list(shop, credential):
    first, *others = await shop.fail("order-1", *(f"other-{number}" for number in range(30)))
    # Only Orbit knows of these, as of all results after the first thousand.
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE task_id IN %s", (first, *others[:10]))
    variables = getattr(shop, credential)
    async with dashboard(variables) as visitor:
        overview = await visitor.open("./")
        counts = counts_by_class(overview)
        assert {name: count for name, (count, _) in counts.items()} == {"KeyError": 1, "ValueError": 30}
        for words in ("31 results cannot be stored", "Stored in the last hour 0", "Failed 31"):
            assert words in overview.text
        for count, href in counts.values():
            listed = await visitor.open(href)
            assert (listed.html.count('type="checkbox" name='), listed.text.count("not stored")) == (count, count)
        tabs = OPTIONAL_TABS & {label for label, _ in overview.links}
        assert tabs == ({"Workers"} if credential == "variables" else set())
        for href in ("list?flows=only", "results", "machinery"):
            assert (await visitor.open(href)).status == 200
    (status,) = (await shop.run("status --json", variables)).objects
    assert (status["failing"], status["results_failed"], "results_failed_capped" in status) == (31, 31, False)


async def figures(shop, visitor):
    """Return the counts by exception class, on which the page and `status` must agree, and the status."""
    on_page = {name: count for name, (count, _) in counts_by_class(await visitor.open("./")).items()}
    status = await shop.status()
    assert {cause.split()[1]: count for cause, count in status["failing_by_cause"].items()} == on_page
    assert status["failing"] == status.get("results_failed", 0) == sum(on_page.values())
    return on_page, status


@pytest.mark.long
async def test_the_counts_stay_true_through_a_redelivery_and_a_cancel(shop):
    task_ids = await shop.fail(*(f"{kind}-{number}" for kind in ("order", "other") for number in range(4)))
    await shop.tables.sql("DELETE FROM receiver_quarantine WHERE task_id IN %s", list(task_ids)[1:-1])
    async with dashboard(shop.variables) as visitor:
        for _ in range(2):
            assert (await shop.run("quarantine redeliver")).code == 0
            counts, status = await figures(shop, visitor)
            assert counts == {"KeyError": 4, "ValueError": 4}
            assert ["8 failed results are being retried" in problem for problem in status["problems"]] == [True]
            assert "8 failed results are being retried" in (await visitor.open("./")).text

        _, href = counts_by_class(await visitor.open("./"))["KeyError"]
        await visitor.press(f"change?{urlsplit(href).query}&do=cancel&all=on")
        counts, status = await figures(shop, visitor)
        assert (counts, status["discarded_last_24_h"]) == ({"ValueError": 4}, 4)
        assert "Cancelled in the last day 4" in (await visitor.open("./")).text

        async with shop.receiver("--http", "127.0.0.1:0") as receiver, httpx.AsyncClient(trust_env=False) as client:
            (line,) = await receiver.logged(message("monitoring"))
            await receiver.logged(outcome("handler_failed"))
            assert "\nreceiver_failed_results 4.0\n" in (await client.get(f"http://{line['address']}/metrics")).text


@pytest.mark.long
async def test_a_replay_does_not_count_failing_results_again(shop):
    first, _ = await shop.fail("order-1", "order-2")
    await shop.run("replay --all")
    # A stored form: what a replay has refused is filed under the event's id.
    await shop.tables.sql("UPDATE receiver_quarantine SET delivery_id = event_id WHERE task_id = %s", first)
    async with dashboard(shop.variables) as visitor:
        counts, status = await figures(shop, visitor)
    assert (counts, len(status["problems"])) == ({"KeyError": 2}, 1)


@pytest.mark.long
async def test_the_advised_commands_select_by_the_cause_that_is_counted(shop):
    moved, stays = await shop.fail("order-1", "order-2")
    await shop.tables.sql("UPDATE broken SET other = 1")
    await shop.run(f"quarantine retry {(await shop.deliveries())[moved]['delivery_id']}")
    causes = {cause.split()[1]: cause for cause in (await shop.status())["failing_by_cause"]}
    assert causes.keys() == {"KeyError", "ValueError"}
    assert (await shop.run(f"quarantine discard --cause '{causes['KeyError']}'")).code == 0
    states = {task_id: row["state"] for task_id, row in (await shop.deliveries()).items()}
    assert states == {moved: "LEASED", stays: "DISCARDED"}
    (problem,) = (await shop.status())["problems"]
    await shop.follow(problem)
    assert (await shop.deliveries())[moved]["state"] == "PENDING"


@pytest.mark.long
async def test_the_verdict_names_its_receiver_if_the_database_has_another(shop):
    await shop.fail("order-1")
    await shop.change("state = 'DISCARDED'")
    async with dashboard(shop.variables) as visitor:
        assert "other receivers" not in (await visitor.open("./")).text
        await shop.tables.sql(
            "INSERT INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
            " SELECT 'billing', queue_id, name, value, updated_at FROM receiver_state WHERE name = 'database_id'"
        )
        ((name,),) = map(dict.values, await shop.tables.sql("SELECT consumer_name FROM receiver_quarantine"))
        text = (await visitor.open("./")).text
    assert (f"(receiver {name})" in text, "billing" in text) == (True, True)
    assert (await shop.status())["other_receivers"] == ["billing"]


@pytest.mark.long
async def test_a_worker_is_only_advised_until_a_task_has_ended(shop):
    async with dashboard(shop.variables) as visitor:
        assert "receiver work" in (await visitor.open("./")).text
        await shop.results("good-1")
        async with shop.receiver():
            await shop.until_finished()
        assert "receiver work" not in (await visitor.open("./")).text


async def test_a_count_that_orbit_has_capped_says_so(shop, monkeypatch):
    await shop.fail("order-1", "order-2", "order-3")
    await shop.tables.sql("DELETE FROM receiver_quarantine")
    monkeypatch.setattr("orbit.server.records.failures.COUNTED_MAX", 2)
    status = await shop.status()
    assert (status["results_failed"], status["results_failed_capped"]) == (2, True)
    assert "At least 2 results" in status["verdict"]


@pytest.mark.long
async def test_a_retry_is_followed_until_it_has_failed_or_is_counted(shop):
    (task_id,) = await shop.fail("order-1")
    await shop.tables.sql("UPDATE receiver_quarantine SET times_seen = 3")
    href = f"task?id={task_id}"
    async with dashboard(shop.narrow) as visitor:
        requested = await visitor.press((await visitor.open(href)).link("Retry"))
        assert ("being retried" in requested.text, "not stored" in requested.text) == (True, False)
        assert "1 is being retried" in (await visitor.open("./")).text

        # A start makes failed deliveries due. With this cause it does not, so only the requests are carried out.
        await shop.change("cause = 'retry'")
        async with shop.receiver("--http", "127.0.0.1:0") as receiver:
            (line,) = await receiver.logged(message("monitoring"))
            await receiver.logged(message("requested retry failed"))
            await eventually(lambda: shop.tables.sql("SELECT 1 FROM receiver_quarantine WHERE times_seen = 4"))
            await shop.change("cause = 'discarded'")  # nor is this one probed
            failed = await visitor.until(href, "The retry that a person asked for has failed")
            assert ("after 3 failures" in failed.text, "4 times in all" in failed.text) == (True, True)

            await shop.tables.sql("DELETE FROM broken")
            await visitor.press(failed.link("Retry"))
            await receiver.logged(message("requested retry stored"))
            await receiver.logged(outcome("applied"))
            (status,) = (await shop.run(f"status --json --http {line['address']}")).objects
        assert status["events_since_start"]["applied"] == 1
        assert "after 4 failures" in (await visitor.until(href, "Committed")).text
    assert await shop.orders() == {task_id: 1}


@pytest.mark.long
async def test_it_shows_what_the_database_has_while_orbit_is_down(shop):
    await shop.fail("order-1")
    # An empty variable counts as missing, so only Orbit could name the subscription.
    async with dashboard(shop.narrow | {"ORBIT_URL": "http://127.0.0.1:1", "ORBIT_SUBSCRIPTION_ID": ""}) as visitor:
        assert "Orbit does not say what is waiting" in (await visitor.open("./")).text
        for href, words in (("task?id=order-1", "KeyError"), ("results", "KeyError"), ("machinery", "quarantined 1")):
            page = await visitor.open(href)
            assert (page.status, words in page.text) == (200, True), page
        assert (await visitor.open("list")).status == 503


@asynccontextmanager
async def hanging_orbit(url, answers):
    """Yield the URL of a proxy that passes on so many requests, and those that it has then kept without an answer."""
    passed, kept, writers = [], [], []

    async def serve(reader, writer):
        from_orbit, to_orbit = await asyncio.open_connection(urlsplit(url).hostname, urlsplit(url).port)
        writers.extend((writer, to_orbit))

        async def answer():
            while data := await from_orbit.read(65536):
                writer.write(data)

        answering = asyncio.create_task(answer())
        while data := await reader.read(65536):
            if data.startswith((b"GET ", b"POST ")):
                (passed if len(passed) < answers else kept).append(data)
            if not kept:
                to_orbit.write(data)
        answering.cancel()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        try:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", kept
        finally:
            for writer in writers:
                writer.close()


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_named", "answers"),
    [
        (False, 0),
        *(pytest.param(*case, marks=pytest.mark.long) for case in ((True, 0), (True, 3), (True, 6), (False, 7))),
    ],
)
async def test_a_search_shows_our_own_rows_while_orbit_hangs(shop, is_named, answers):
    await shop.fail("order-1")
    async with hanging_orbit(shop.variables["ORBIT_URL"], answers) as (url, kept):
        variables = shop.variables | {"ORBIT_URL": url} | ({} if is_named else {"ORBIT_SUBSCRIPTION_ID": ""})
        async with dashboard(variables) as visitor:
            page = await visitor.open("task?id=order-1")
    assert kept
    assert (page.status, "KeyError" in page.text, "state is not known" in page.text) == (200, True, True), page


@pytest.mark.long
async def test_it_consumes_nothing_and_needs_its_password(shop):
    await shop.results("paid-1")
    async with dashboard(shop.narrow) as visitor:
        assert "Waiting for a receiver 1" in (await visitor.open("./")).text
        async with httpx.AsyncClient(trust_env=False) as stranger:
            assert (await stranger.get(visitor.url)).status_code == 401
        assert (await visitor.open("change", {"do": "retry", "all": "on"})).status == 403
        visitor.process.send(signal.SIGTERM)
        assert await visitor.process.ended() == (0, "")
    assert [row["epoch"] for row in (await shop.deliveries()).values()] == [0]
    without_token = {name: value for name, value in shop.narrow.items() if "CREDENTIALS" not in name}
    without_token["RECEIVER_PAGE_TOKEN"] = LOGIN["password"]
    assert (await shop.run("dashboard --page 127.0.0.1:0", without_token)).code == 2


async def test_it_needs_no_worker_for_an_embedded_orbit(embedded):
    # A forked process would have the server of a separate Orbit already.
    async with dashboard(embedded.variables, own_group=True) as visitor:
        overview = await visitor.until("./", "Everything works")
    assert "Waiting for a receiver 0" in overview.text


@pytest.mark.long
async def test_a_verdict_that_cannot_be_renewed_is_withdrawn(shop, chromium):
    async with watched(chromium, http_credentials=LOGIN) as browser:
        async with dashboard(shop.narrow) as visitor:
            await browser.open(visitor.url)
            assert "Everything works" in await browser.page.title()
            await browser.page.get_by_role("heading", level=1).select_text()  # this only keeps the rest as it is
        await browser.page.get_by_role("alert").wait_for()
        assert "Everything works" not in await browser.text() + await browser.page.title()
        browser.complaints.clear()  # the browser mentions the failed request


async def until_figures(shop, visitor, receiver, expected):
    """Wait until the page, `status` and the metrics have these counts by exception class."""
    (line,) = await receiver.logged(message("monitoring"))

    async def read():
        async with httpx.AsyncClient(trust_env=False) as client:
            metrics = (await client.get(f"http://{line['address']}/metrics")).text
        status = await shop.status()
        return (
            {name: count for name, (count, _) in counts_by_class(await visitor.open("./")).items()},
            {cause.split()[1]: count for cause, count in status["failing_by_cause"].items()},
            float(re.search(r"^receiver_failed_results (.*)", metrics, re.MULTILINE)[1]),
        )

    await eventually(read, lambda found: found == (expected, expected, sum(expected.values())))


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_screenshot_of_an_incident_that_is_repaired(shop, chromium):
    """The image in docs/dashboard.md. A deploy ends one cause, a Cancel the second, and a Retry the third."""
    sql = shop.tables.sql
    await sql("CREATE TABLE rates (currency VARCHAR(8), rate INT)")
    await sql("INSERT INTO rates VALUES ('EUR', 1)")
    await sql("CREATE TABLE payments (order_key VARCHAR(64), customer VARCHAR(64) NOT NULL, cents INT)")
    shop.variables["RECEIVER_HANDLER"] = "tests.support.receiver.three_causes:on_result"
    sizes = {"order-EUR": 150, "guest-EUR": 100, "order-USD": 1700, "refund-EUR": 200}
    keys = [f"{kind}-{number}" for number in range(1700) for kind, size in sizes.items() if number < size]
    for start in range(0, len(keys), 50):
        await shop.results(*keys[start : start + 50])

    viewport = {"width": 960, "height": 630}
    async with (
        dashboard(shop.variables) as visitor,
        watched(chromium, http_credentials=LOGIN, viewport=viewport) as browser,
    ):
        page = browser.page
        page.set_default_timeout(180_000)
        async with shop.receiver("--http", "127.0.0.1:0") as receiver:
            await browser.open(visitor.url)
            await page.get_by_role("heading", name=re.compile("^2,000 results cannot be stored$")).wait_for()
            await until_figures(shop, visitor, receiver, {"KeyError": 1700, "ValueError": 200, "IntegrityError": 100})
            await page.locator("#dashboard-main").evaluate(RELOCATE, str(ROOT / "tests/support/receiver"))
            await browser.keep("failed-results")
            receiver.send(signal.SIGTERM)
            await receiver.ended()

        shop.variables["RECEIVER_HANDLER"] = "tests.support.receiver.three_causes:with_dollars"
        async with shop.receiver("--http", "127.0.0.1:0") as receiver:
            await receiver.logged(message("failed events are due"))
            await browser.open(visitor.url)
            await browser.follow(page.get_by_role("link", name=re.compile("Cancel .* with ValueError")))
            await page.get_by_role("button", name="Cancel").click()
            await page.get_by_role("status").filter(has_text="200 results").wait_for()
            # The figures can only agree after the 1,700 retries, and reading them takes the CPU from those.
            stored = sizes["order-EUR"] + sizes["order-USD"]
            await eventually(lambda: sql("SELECT 1 FROM payments"), lambda rows: len(rows) >= stored, within_s=180)
            await until_figures(shop, visitor, receiver, {"IntegrityError": 100})

            await browser.open(visitor.url)
            await browser.follow(page.get_by_role("link", name=re.compile("Retry .* with IntegrityError")))
            await sql("ALTER TABLE payments MODIFY customer VARCHAR(64)")
            await page.get_by_role("button", name="Retry").click()
            await until_figures(shop, visitor, receiver, {})
            await page.get_by_role("heading", name="Everything works").wait_for()
            count = "SELECT COUNT(*) AS n, COUNT(DISTINCT order_key) AS different FROM payments"
            assert await sql(count) == [{"n": 1950, "different": 1950}]
            assert "Cancelled in the last day 200" in (await visitor.open("./")).text
