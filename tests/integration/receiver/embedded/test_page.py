"""The pages and the metrics of a receiver also have those of its embedded node."""

import html
import os
import re
import shlex
import shutil
import signal
import subprocess
from asyncio import gather, to_thread
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial

import httpx
import pytest

from tests.integration.docs.test_monitoring import expressions, names
from tests.integration.receiver.django.test_site import PYTHON, SITE, SiteProcess
from tests.integration.receiver.embedded.test_django_app import manage, site  # noqa: F401 - a fixture
from tests.integration.receiver.embedded.test_node import charged
from tests.support.browser import watched
from tests.support.page_login import AUTH
from tests.support.processes.scraped import Scraped
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps import jobs
from tests.support.receiver.apps.failing_result_jobs import APP as FAILING_APP
from tests.support.receiver.apps.failing_result_jobs import book
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.embedded import APP, node_of
from tests.support.receiver.fixtures.process import ReceiverProcess, message

pytestmark = pytest.mark.long

ANY_PORT = "127.0.0.1:0"
PATHS = ("/", "/find?id=paid", "/tasks/", "/tasks/find?id=paid", "/list", "/results", "/tasks/orbit")
VERDICT = re.compile(r"Everything works|No problem is known|\d problem|(good|bad)\.svg")
SEND = f"""
from {SITE}.wallets.tasks import credit, receipt
credit.delay('ada', 5)
receipt.apply_async(('grace',), countdown=3600)
receipt.delay('too long' * 100)
"""


@asynccontextmanager
async def visitor(worker, auth=AUTH, **options):
    (line,) = await worker.logged(message("page"))
    async with httpx.AsyncClient(
        base_url=line["url"], auth=auth, follow_redirects=True, timeout=30, **options
    ) as client:
        yield client


async def scrape(worker):
    (line,) = await worker.logged(message("monitoring"))
    async with httpx.AsyncClient(timeout=30) as client:
        return (await client.get(f"http://{line['address']}/metrics")).text


async def answer_to(request):
    """Repeat a request until it gets an answer, as the script of an open page does.

    A page waits for a silent node until half a second before the worker drops the request. On a busy machine, that time
    can be too short, above all for the first page, which loads code and templates.
    """

    async def ask():
        with suppress(httpx.RemoteProtocolError):
            return await request()
        return None

    return await eventually(ask, within_s=90)


async def until_state(database, state):
    await eventually(lambda: database.sql("SELECT 1 FROM orbit_tasks WHERE state = %s", state))


async def add_waiting_task(embedded):
    await embedded.commit(jobs.mail.statement(key="later", delay_s=3600))
    await until_state(embedded, "WAITING")


def links(answer):
    return [answer.url.join(html.unescape(one)) for one in re.findall(r'(?:href|src)="([^"#]+)"', answer.text)]


async def test_one_search_finds_tasks_with_and_without_a_result(embedded):
    async with embedded.working("--page", ANY_PORT) as worker, visitor(worker) as client:
        await charged(embedded, "paid")
        await add_waiting_task(embedded)
        (waiting,) = await embedded.sql("SELECT task_id FROM orbit_tasks WHERE state = 'WAITING'")
        found = {one: await client.get("/find", params={"id": one}) for one in ("paid", "later", waiting["task_id"])}
        assert [re.findall(r'class="state (\w+)', page.text)[0] for page in found.values()] == [
            "succeeded",
            "scheduled",
            "scheduled",
        ]
        assert (await client.get("/find?id=unknown")).status_code == 404

        # Every page that can be reached exists, and the way back to the results is no circle.
        seen, todo = {}, [*links(found["later"]), client.base_url.join("/tasks")]
        while todo:
            if (url := todo.pop()) not in seen:
                seen[url] = await client.get(url)
                todo += links(seen[url])
        assert {str(url): one.status_code for url, one in seen.items() if one.status_code != 200} == {}
        assert {one.url.path for url, one in seen.items() if "only" in url.params} == {"/find"}
        assert {"/", "/list", "/results", "/events", "/tasks/orbit", "/page.css"} <= {url.path for url in seen}
        assert all("Content-Security-Policy" in one.headers for one in seen.values())

        # Only the first page has a verdict, and the addresses of the former second one lead there.
        assert {one.url.path for one in seen.values() if VERDICT.search(one.text)} == {"/"}
        assert [(await client.get(path)).url.path for path in ("/tasks", "/tasks/")] == ["/", "/"]
        assert {(await client.get(path)).status_code for path in ("/page.js", "/good.svg", "/bad.svg")} == {200}


async def test_receiver_consume_has_the_same_pages(embedded):
    variables = embedded.variables | {"RECEIVER_HANDLER": APP}
    async with embedded.working():
        await charged(embedded, "paid")
    async with ReceiverProcess("consume", "--page", ANY_PORT, variables=variables) as one, visitor(one) as client:
        for path in ("/", "/tasks/"):
            answer = await client.get(path)
            assert (answer.url.path, bool(VERDICT.search(answer.text))) == ("/", True)
        assert (await client.get("/tasks/orbit")).status_code == 200


@pytest.mark.long
async def test_every_path_has_the_rules_of_access_of_the_receiver(embedded):
    async with embedded.working("--page", ANY_PORT) as worker:
        await charged(embedded, "paid")
        for auth, status in ((None, 401), (("me", "wrong"), 401), (AUTH, 200)):
            async with visitor(worker, auth=auth) as client:
                assert {(await client.get(path)).status_code for path in PATHS} == {status}


async def test_the_node_gives_its_pages_only_to_its_parent_and_loads_them_late(embedded, tmp_path):
    app, report = "tests.support.receiver.apps.node_token_jobs:app", tmp_path / "report"

    async def imported(module):
        return any(line.strip().endswith(f" {module}") for line in worker.noise)

    async with embedded.working(app=app, SPY_REPORT=str(report), PYTHONPROFILEIMPORTTIME="1") as worker:
        await eventually(lambda: to_thread(report.exists))
        url, token, _ = report.read_text().split("\n", 2)
        async with httpx.AsyncClient(base_url=url, timeout=30) as client:
            for path in ("/page/", "/page/find?id=a", "/metrics"):
                answers = [await client.get(path, headers=one) for one in ({}, {"Authorization": f"Bearer {'A' * 43}"})]
                assert [one.status_code for one in answers] == [401, 401]
            assert (await imported("starlette"), await imported("jinja2")) == (True, False)
            assert (await client.get("/page/", headers={"Authorization": f"Bearer {token}"})).status_code == 200
            await eventually(lambda: imported("jinja2"))


@pytest.mark.medium
async def test_many_visitors_add_one_connection_to_the_node(embedded):
    async with embedded.working("--page", ANY_PORT) as worker, visitor(worker) as client:
        await charged(embedded, "paid")
        answers = await gather(*(client.get(path) for path in ("/tasks/orbit", "/tasks/find?id=paid") * 8))
        assert {one.status_code for one in answers} == {200}
        sessions = await embedded.sql(
            "SELECT attr_value AS name FROM performance_schema.session_connect_attrs"
            " JOIN performance_schema.processlist ON id = processlist_id WHERE user = %s",
            embedded.dsn.user,
        )
        assert len([one for one in sessions if "page-read" in one["name"]]) == 1


async def test_while_the_node_is_away_the_page_says_so_and_the_rest_works(embedded):
    async with embedded.working("--page", ANY_PORT, "--http", ANY_PORT) as worker, visitor(worker) as client:
        os.kill(node := node_of(worker.pid), signal.SIGSTOP)
        pages = [partial(client.get, path) for path in ("/", "/tasks/orbit", "/results", "/find?id=later")]
        try:
            first, tasks, results, search, text = await gather(*map(answer_to, [*pages, partial(scrape, worker)]))
        finally:
            os.kill(node, signal.SIGKILL)
        assert (first.status_code, tasks.status_code, results.status_code) == (200, 503, 200)
        assert "cannot be read" in first.text
        assert ("node does not answer" in tasks.text, "is not known" in search.text) == (True, True)
        assert all("data-live" in one.text for one in (first, tasks)), "the page must come back by itself"
        assert ("receiver_build_info" in text, "orbit_build_info" in text) == (True, False)
        await worker.logged(message("the embedded node runs again"))
        # The new node has to load its pages, and a visitor does not wait long for that.
        await eventually(lambda: answer_to(partial(client.get, "/tasks/orbit")), lambda page: page.status_code == 200)


@pytest.mark.lowest
async def test_each_worker_has_all_metrics_and_no_rule_adds_up_the_shared_ones(embedded):
    async with embedded.working("--http", ANY_PORT) as first, embedded.working("--http", ANY_PORT) as second:
        await charged(embedded, "paid")
        await add_waiting_task(embedded)
        texts = [await scrape(first), await scrape(second)]
    for text in texts:
        assert max(Counter(re.findall(r"^# TYPE (\w+)", text, re.MULTILINE)).values()) == 1
        assert Scraped(text)["orbit_tasks", "embedded/embedded/embedded", "WAITING"] == 1
        assert {name for one in expressions() for name in names(one)} - Scraped(text).labels.keys() <= {
            "up",
            "receiver_missing_events",  # until its first check
            "receiver_beat_in_charge",  # only once a worker has had --beat
        }
    shared = re.compile(r"orbit_(tasks|oldest|queue|deliveries|overdue|schedules)\w*")
    for expression in expressions():
        assert not shared.search(re.sub(r"max(?: by \([^)]*\) )?\(\w+", "", expression)), expression
    if promtool := shutil.which("promtool"):
        await to_thread(subprocess.run, [promtool, "check", "metrics"], input=texts[0], text=True, check=True)


async def test_a_result_that_waits_for_its_own_retry_is_no_failure(embedded, tmp_path):
    (broken := tmp_path / "broken").touch()
    variables = embedded.variables | {"BROKEN": str(broken)}
    await embedded.commit(book.statement("patient", key="patient"))
    async with embedded.working(app=FAILING_APP, **variables):
        await eventually(lambda: embedded.sql("SELECT 1 FROM orbit_deliveries WHERE cause IS NOT NULL"))
    # This is how releases up to 0.14.0 have left a hand-back that had asked for a retry.
    await embedded.sql("DELETE FROM receiver_quarantine")
    await embedded.sql("UPDATE orbit_deliveries SET cause = 'retry', lease_until = '2100-01-01'")
    async with embedded.working("--page", ANY_PORT, app=FAILING_APP, **variables) as worker, visitor(worker) as client:
        (task,) = await embedded.sql("SELECT task_id FROM orbit_tasks")
        page = (await client.get(f"/find?id={task['task_id']}")).text
        (shown,) = await ran(f"show task {task['task_id']}", variables=variables)
    for text in (page, "\n".join(shown.said)):
        assert ("retry" in text, "failed" in text) == (True, False), text


async def test_the_advice_of_a_django_site_works_as_typed(site, own_database, chromium):  # noqa: F811
    await manage("migrate", "--run-syncdb", variables=site)
    await manage("shell", "-c", SEND, variables=site)
    async with (
        SiteProcess("receiver", "work", "--page", ANY_PORT, variables=site, module="django") as worker,
        watched(chromium, viewport={"width": 960, "height": 620}) as browser,
    ):
        (line,) = await worker.logged(message("page"))
        await eventually(lambda: own_database.sql("SELECT 1 FROM receiver_task_views"), lambda rows: len(rows) > 2)
        page = browser.page

        async def search(state):
            (task,) = await own_database.sql("SELECT task_id FROM orbit_tasks WHERE state = %s", state)
            await page.get_by_role("textbox").fill(task["task_id"])
            await browser.follow(page.get_by_role("button", name="Find"))

        await browser.open(line["url"])
        await browser.follow(page.get_by_role("link", name="The machinery"))
        await browser.follow(page.get_by_role("link", name="Inside Orbit"))
        await search("WAITING")
        assert "scheduled" in await browser.text()
        await search("FAILED")
        results = page.url.replace("/task?", "/find?")
        await page.get_by_text("In the machinery").click()
        await browser.follow(page.locator("details").get_by_role("link"))
        assert "attempt 1" in await browser.text()
        command = shlex.split(await page.locator("pre", has_text="task retry").inner_text())
        await browser.follow(page.get_by_role("link", name="Results of this task"))
        assert page.url.startswith(results)
        await page.set_viewport_size({"width": 360, "height": 700})
        assert await browser.overflow() == 0
    assert command[:4] == [PYTHON, "-m", "django", "orbit"]
    assert f"{PYTHON} -m django orbit task retry" in await manage("orbit", "task", "list", "--causes", variables=site)
    await manage(*command[3:], variables=site)
