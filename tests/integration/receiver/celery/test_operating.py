"""From Celery's id in a log to the cause and a repeated task, with the pages in a browser and with the commands."""

import json
import os
import shlex
import subprocess
import sys
from asyncio import to_thread
from contextlib import asynccontextmanager

import pytest

from tests.integration.receiver.embedded.test_page import ANY_PORT, links, scrape, visitor
from tests.support.browser import watched
from tests.support.checkout import ROOT
from tests.support.processes.scraped import Scraped
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.embedded import own_database  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

pytestmark = pytest.mark.long

CHARGE = "6f1c2a9e-4b7d-4e0a-9c35-d81b7f20a4c6"
SECRET = "4242-4242"
RELOCATE = "(pre, folder) => { pre.textContent = pre.textContent.replaceAll(folder, '/app') }"
SEND_TASKS = f"""
charge.apply_async((1041, {SECRET!r}), dict(currency="EUR"), task_id={CHARGE!r}, argsrepr="(1041, '****')")
issue_invoice.apply_async((1038,), task_id="发票 1038")
for order in (1035, 1036, 1037):
    send_receipt.apply_async((order,), task_id=f"receipt-{{order}}")
send_receipt.apply_async((1039,), countdown=3600)
issue_invoice.apply_async((1040,), queue="mail")
"""
SEND_VOUCHERS = f"""
for order, name in enumerate(("good", "expired", "broken")):
    redeem.apply_async((order, {SECRET!r}), task_id=name, argsrepr="('****',)")
"""


class Bookshop:
    def __init__(self, variables, tmp_path):
        self.is_embedded = "ORBIT_URL" not in variables
        self.repaired = tmp_path / "repaired"
        self.variables = variables | {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": f"{ROOT / 'tests/support/bookshop'}:{ROOT}",
            "RECEIVER_HANDLER": "bookshop.tasks:app",
            "BOOKSHOP_REPAIRED": str(self.repaired),
        }

    async def python(self, *words, code=0):
        options = {"env": self.variables, "capture_output": True, "text": True, "timeout": 60}
        ended = await to_thread(subprocess.run, [sys.executable, *words], **options)
        assert ended.returncode == code, ended.stderr
        return ended.stdout

    async def run(self, command, code=0):
        program, *words = shlex.split(command)
        return await self.python(ROOT / "cmd" / program, *words, code=code)

    @asynccontextmanager
    async def working(self, send):
        await self.python("-c", f"from bookshop.tasks import *\n{send}")
        options = ("--page", ANY_PORT, "--http", ANY_PORT, "--queues", "celery")
        async with ReceiverProcess("work", *options, variables=self.variables) as worker, visitor(worker) as client:
            await worker.logged(message("working"))
            yield worker, client


@pytest.fixture(params=["embedded", "separate"])
async def bookshop(request, tmp_path, own_database, node, credentials, receiver):  # noqa: F811
    if request.param == "embedded":
        await own_database.install()
        return Bookshop(own_database.variables, tmp_path)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return Bookshop(variables, tmp_path)


async def page_with(client, celery_id, text):
    async def read():
        return (await client.get("/find", params={"id": celery_id})).text

    return await eventually(read, lambda found: text in found)


async def assert_no_page_has_the_secret(client):
    seen, todo = set(), [client.base_url]
    while todo:
        if (url := todo.pop()) not in seen:
            seen.add(url)
            answer = await client.get(url.copy_merge_params({"text": "1", "documents": "on"}))
            assert (answer.status_code < 500, SECRET in answer.text) == (True, False), url
            # The lists only differ in their conditions, of which there are very many combinations.
            todo += [one for one in links(answer) if not (url.path == "/list" == one.path)]


async def test_screenshot_from_an_id_to_the_cause_and_a_repeated_task(bookshop, chromium):
    async with (
        bookshop.working(SEND_TASKS) as (worker, client),
        watched(chromium, viewport={"width": 960, "height": 785}) as browser,
    ):
        await page_with(client, CHARGE, "task retry")
        assert "发票.开具" in await page_with(client, "发票 1038", "task retry")
        assert (await client.get("/find?id=没有")).status_code == 404
        waiting = Scraped(await scrape(worker))
        assert [waiting["receiver_tasks_waiting", name] for name in ("mail", "celery")] == [4, 0]

        page = browser.page
        await browser.open(str(client.base_url))
        assert await page.get_by_role("row", name="mail").get_by_role("link", name="4", exact=True).count() == 1
        assert "发票.开具" in await browser.text()
        await page.get_by_label("Id or key of a task").fill(CHARGE)
        await browser.follow(page.get_by_role("button", name="Find"))
        text = await browser.text()
        assert text.count("Asked for a retry") == 2
        if bookshop.is_embedded:
            await page.get_by_text("In the machinery").click()
            await browser.follow(page.locator("details").get_by_role("link"))
            for folder in (ROOT / "tests/support/bookshop", ROOT):  # the image must not depend on the checkout
                await page.locator(".traceback").evaluate(RELOCATE, str(folder))
            await browser.keep("celery-page")
            history = page.get_by_role("region", name="History").locator(".state")
            assert await history.all_inner_texts() == ["retried", "retried", "failed"]
        for wanted in ("bookshop.tasks.charge", "(1041, '****')", "'EUR'", "<503> for order 1041", "in call_provider"):
            assert (wanted in text, wanted in await browser.text()) == (True, True)
        assert "bookshop/tasks.py" in (await page.locator(".traceback").inner_text()).split("File ")[1]
        await page.set_viewport_size({"width": 360, "height": 700})
        assert await browser.overflow() == 0
        await assert_no_page_has_the_secret(client)

        bookshop.repaired.touch()
        await bookshop.run(await page.locator("pre", has_text="task retry").inner_text())
        await bookshop.run(f"orbit task watch {CHARGE}")
        for command in ("orbit task show", "receiver show task"):
            shown = await bookshop.run(f"{command} {CHARGE} --json")
            statuses = [one["status"] for one in json.loads(shown)["history"]]
            assert (statuses, SECRET in shown) == (["RETRIED", "RETRIED", "FAILED", "SUCCEEDED"], False)
        assert (await bookshop.run(f"orbit task history {CHARGE}")).count("record=task") == 4
        assert "duplicate=1" in await bookshop.run(f"receiver replay --task {CHARGE}")
        assert "changed=0" in await bookshop.run(f"receiver rebuild-view --task {CHARGE}")
        assert "retry_of=" in await bookshop.run("orbit task retry '发票 1038'")
        assert "cancelled=2" in await bookshop.run("orbit task cancel receipt-1035 receipt-1036")


async def test_pages_and_commands_find_a_uuid_in_capitals(bookshop):
    typed = CHARGE.upper()
    async with bookshop.working(SEND_TASKS) as (_, client):
        await page_with(client, CHARGE, "task retry")
        assert "in call_provider" in (await client.get("/find", params={"id": typed})).text
        for command in ("orbit task show", "orbit task history", "receiver show task"):
            assert "FAILED" in await bookshop.run(f"{command} {typed}")
        assert "changed=0" in await bookshop.run(f"receiver rebuild-view --task {typed}")
        assert "retry_of=" in await bookshop.run(f"orbit task retry {typed}")


async def test_a_review_sends_its_reader_to_the_result_backend(bookshop):
    async with bookshop.working("print_label.apply_async((1042,), task_id='label')") as (_, client):
        # A page can read Orbit's task before the crash, and the stored result after it.
        assert "state needs_review" in await page_with(client, "label", "AsyncResult")


async def test_a_task_with_exactly_once_fails_and_is_repeated_like_any_other(bookshop, chromium):
    async with bookshop.working(SEND_VOUCHERS) as (_, client), watched(chromium) as browser:
        await page_with(client, "good", "state succeeded")
        assert "state succeeded" not in await page_with(client, "expired", "this voucher has expired")
        assert "state succeeded" not in await page_with(client, "broken", "task retry")
        await assert_no_page_has_the_secret(client)
        assert "state=FAILED" in await bookshop.run("receiver show task expired")
        await bookshop.run("orbit task watch expired", code=1)

        await browser.open(f"{client.base_url}find?id=broken")
        assert "ConnectionError" in await browser.text()
        command = await browser.page.locator("pre", has_text="task retry").inner_text()
        bookshop.repaired.touch()
        await bookshop.run(command)
        await page_with(client, "broken", "state succeeded")
