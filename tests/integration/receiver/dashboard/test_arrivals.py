"""An operator follows a webhook from its sender's id to its repair."""

import json
import shlex
from asyncio import to_thread
from html import unescape
from secrets import token_urlsafe
from urllib.parse import urlencode

import pytest

from receiver import first_time
from receiver.celery import joining
from receiver.dashboard import arrivals
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps.failing_jobs import charge, echo
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.manual_examples import engine_of

# ruff: noqa: F811 - the fixture

MARKUP = "<img src=x onerror='alert(1)'>"
EVENT = {"id": "evt_1", "data": {"object": {"note": MARKUP, "payer": "Zoë"}}}


async def deliver(desk, source, key, signature=None):
    """Do what the guide's view does, and return whether the message was new."""

    def view():
        with engine_of(desk.dsn).begin() as connection, joining(connection):
            is_new = first_time(connection, source=source, key=key)
            if is_new and signature:
                signature.apply_async(task_id=f"{source}:{key}")
        return is_new

    return await to_thread(view)


async def search(desk, text):
    return await desk.open(f"task?{urlencode({'id': text})}")


def block_after(page, text):
    return unescape(page.html.partition(text)[2].partition('<pre tabindex="0">')[2].partition("</pre>")[0])


async def test_a_key_shows_each_source_with_its_task(desk, monkeypatch):
    await deliver(desk, "stripe", "evt:1", charge.s(1))
    await deliver(desk, "bank:eu", "evt:1", echo.s(1))
    await sql(desk.dsn, "UPDATE receiver_messages SET received_at = '2026-03-04 05:06:07' WHERE source = 'stripe'")
    page = await search(desk, "evt:1")
    for shown in (page, await desk.open(page.link("shop.charge")), await search(desk, "stripe:evt:1")):
        assert "Source stripe Key evt:1 Arrived 2026-03-04 05:06:07" in shown.text
        assert ("bank:eu" in shown.text) == (shown is page)
    assert "Source bank:eu" in (await desk.open(page.link("shop.echo"))).text
    assert (await search(desk, "EVT:1")).status == 404
    monkeypatch.setattr(arrivals, "MAX_SHOWN", 1)
    assert "Further sources with this key: 1." in (await search(desk, "evt:1")).text


@pytest.mark.parametrize("key", [f"-{MARKUP} $(id) ü", "k" * 512], ids=["markup", "longest"])
async def test_a_key_without_a_task_names_its_command(desk, ran, key):
    await deliver(desk, "my bank", key)
    page = await search(desk, key)
    assert "<img" not in page.html
    assert page.link("the failed tasks") == "list?state=failed"
    assert not await deliver(desk, "my bank", key)
    _, *words = shlex.split(block_after(page, "A resend is skipped"))
    assert (await ran.one(*words, variables=desk.variables)).out == "removed_messages=1\n"
    assert await deliver(desk, "my bank", key)


async def test_an_unreadable_table_is_reported(desk):
    assert "Nor does first_time" in (await search(desk, "evt_1")).text
    await sql(desk.dsn, "ALTER TABLE receiver_messages RENAME COLUMN message_key TO other")
    page = await search(desk, "evt_1")
    assert ("could not be searched" in page.text, "Nor does first_time" in page.text) == (True, False)


@pytest.mark.long
async def test_a_failed_event_is_shown_whole_unless_hidden(desk, monkeypatch):
    desk.variables["RECEIVER_ENCRYPTION_KEYS"] = key = token_urlsafe(32) + "="
    monkeypatch.setenv("RECEIVER_ENCRYPTION_KEYS", key)
    large = EVENT | {"padding": "x" * 600_000}
    await desk.send(
        retried=charge.s(EVENT),
        named=charge.s(order=EVENT).set(compression="zlib"),
        hidden=charge.s(EVENT).set(argsrepr="(...)"),
        hidden_named=charge.s(order=EVENT).set(kwargsrepr="{...}"),
        nested=echo.s(echo.s(EVENT).set(argsrepr="(...)")),
        secret=echo.s(EVENT).set(encrypted=True),
        large=echo.s(large),
    )
    async with desk.working():
        await desk.until(**dict.fromkeys(("retried", "named", "hidden", "hidden_named"), "failed"))
        await desk.until(large="succeeded", nested="succeeded", secret="succeeded")
    page = await search(desk, "retried")
    assert json.loads(block_after(page, "as JSON")) == [EVENT]
    assert "<img" not in page.html
    assert json.loads(block_after(await search(desk, "named"), "as JSON")) == {"order": EVENT}
    for task_id in ("hidden", "hidden_named", "nested", "secret"):
        assert "as JSON" not in (await desk.open(f"task?id={task_id}&documents=on")).text
    page = await desk.open((await search(desk, "large")).link("Show its whole"))
    assert json.loads(block_after(page, "as JSON")) == [large]


@pytest.mark.long
@pytest.mark.parametrize("value", ["\ud83d", {"__type__": "order", "__value__": 1}], ids=["surrogate", "reserved"])
async def test_unusual_json_is_shown_whole(desk, value):
    event = EVENT | {"value": value}
    await desk.send(unusual=echo.s(event).set(countdown=3600))
    async with desk.working():
        await eventually(lambda: desk.task("unusual"), lambda task: task and task.facts.run)
    assert json.loads(block_after(await search(desk, "unusual"), "as JSON")) == [event]
