"""The guide for FastAPI and Flask, followed as printed with the wheel's code, up to a retry in a browser."""

import re
import socket
from asyncio import to_thread
from shutil import unpack_archive

import pytest

from tests.integration.docs.reader import Reader
from tests.support.browser import chromium, watched  # noqa: F401 - a fixture
from tests.support.contract.pages import Page
from tests.support.wheel import build_wheel

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

ORDERS = "SELECT cents, booked FROM orders"


def follow_until_the_failure(reader, framework, port):
    text = Page("fastapi.md").text.replace("8000", str(port))
    sections = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", text, re.DOTALL | re.MULTILINE))
    assert 0 < sections[framework].count("# new") <= 10

    unpack_archive(build_wheel(reader.runs.folder), installed := reader.runs.folder / "installed", "zip")
    reader.runs.environ["PYTHONPATH"] = str(installed)
    assert str(installed) in reader.run("python -c 'import receiver; print(receiver.__file__)'")

    for title in ("Get a database", framework, "Run a task"):
        reader.follow(sections[title])
    if framework == "FastAPI":
        reader.follow(sections["Test it"])
    reader.exports = [". .orbit/env"]  # only for the test's own queries
    reader.sees(ORDERS, "1999\t1999")
    reader.follow(sections["Retry a failure"])
    reader.sees("SELECT COUNT(*) FROM receiver_inbox", "2")
    reader.sees(ORDERS, "500\t0")
    assert reader.run(f"curl -s -o /dev/null -w '%{{http_code}}' http://127.0.0.1:{port}/tasks/") == "401"


@pytest.mark.parametrize("framework", ["FastAPI", "Flask"])
async def test_a_reader_books_one_order_and_retries_another(runs, chromium, framework):  # noqa: F811
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    reader = Reader(runs)
    await to_thread(follow_until_the_failure, reader, framework, port)

    async with watched(chromium, http_credentials={"username": "admin", "password": "change-me"}) as browser:
        await browser.open(f"http://127.0.0.1:{port}/tasks")
        assert "ValueError" in await browser.text()
        (reader.folder / "broken").unlink()
        await browser.follow(browser.page.get_by_role("link", name="Retry shop.book"))
        await browser.follow(browser.page.get_by_role("button", name="Retry"))
    await to_thread(reader.sees, ORDERS, "500\t500")
