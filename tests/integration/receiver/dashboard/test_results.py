"""What a running receiver's dashboard says of its results in good times, with problems, and in an outage."""

from __future__ import annotations

import asyncio
import hashlib
import html
import json
import math
import re
import shlex
import signal
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import httpx
import msgspec
import pytest

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.page.access import Access
from orbit.runtime.monitor import Address
from orbit.sdk import ConsumerCounts, Credentials, OrbitClient, Secret
from receiver.core.handler.mistakes import Mistakes
from receiver.core.inbox.health import Health
from receiver.core.inbox.outcome import Outcome
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.observe.monitor import Monitor
from receiver.core.observe.tally import PERIOD_S, Tally
from receiver.core.quarantine.keeper import QuarantineWriter
from receiver.core.quarantine.refusal import RefusedEvent, UnparsedEvent
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.event_sql import COUNT_IN_PERIOD, OLDER
from receiver.core.records.queries import Queries, TableStats
from receiver.core.restore.loss import LossCheck
from receiver.core.restore.watch import LossWatch
from receiver.core.settings import ConsumeSettings
from receiver.dashboard.snapshots import MAX_EVENTS_SHOWN
from receiver.dashboard.worker import serve_pages as serve
from tests.support.browser import BIDI, watched
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH, PASSWORD
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    subscribe,
)
from tests.support.wire.events import QUEUE, an_event

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from playwright.async_api import Browser

    from orbit.mysql.statement import Statement
    from orbit.sdk import EventConsumer
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase

NOWHERE = DSN.parse("mysql://u:p@127.0.0.1:1/none", source="test")
FAILURE = "KeyError at shop/results.py:41 in on_result"
PERSONAL = b'{"text":"Personal Data"}'
BAD = "<script>document.title = 'broken'</script>"
STATES = ("task.succeeded",) * 6 + ("task.failed", "task.cancelled", "task.needs_review")


def likely_id(number: int) -> str:
    """An id that looks like a real one."""
    return hashlib.sha256(str(number).encode()).hexdigest()[:32]


class Scene:
    """A receiver without a process: its counts are made up, but its database and Orbit are real."""

    def __init__(self, settings: ConsumeSettings) -> None:
        self.settings = settings
        self.tally = Tally()
        self.health = Health()
        self.consumer = SimpleNamespace(connected=True, counts=ConsumerCounts())

    @asynccontextmanager
    async def served(self, token: str = PASSWORD) -> AsyncIterator[str]:
        """Serve the page. Yields its URL."""
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(OrbitClient(self.settings.url, self.settings.credentials))
            lanes = LanePool(self.settings.dsn, 1, name="test")
            stack.push_async_callback(lanes.close)
            monitor = Monitor(
                consumer=cast("EventConsumer", self.consumer),
                store=UncheckedStore(lanes, consumer_name=NAME, queue_id=self.settings.credentials.queue_id),
                quarantine=(
                    quarantine := Quarantine(lanes, consumer_name=NAME, queue_id=self.settings.credentials.queue_id)
                ),
                keeper=QuarantineWriter(quarantine),
                lanes=lanes,
                database=self.health,
                loss=LossWatch(LossCheck(client, lanes, {}, "0" * 32), None),
                tally=self.tally,
                mistakes=Mistakes(),
                draining=asyncio.Event(),
            )
            stack.push_async_callback(monitor.close)
            access = Access(Address("127.0.0.1", 0), token)
            yield f"http://{await stack.enter_async_context(serve(access, self.settings, client, monitor))}"

    async def refuse(self, number: int, detail: str, *, key: str = "order-4711") -> None:
        """Put an event into the quarantine for which the handler has failed."""
        event = an_event(event_id=likely_id(number), task_id=likely_id(number + 100))
        text = msgspec.json.encode(msgspec.json.decode(event.text) | {"key": key, "handler": "pay"}, order="sorted")
        refused = RefusedEvent.from_error(
            likely_id(number + 200), UnparsedEvent(text.decode()), Outcome.HANDLER_FAILED, Exception(detail)
        )
        async with Lane(self.settings.dsn) as lane:
            await Quarantine(lane, **self.settings.scope).keep(refused)

    def busy(self, lasting_s: int, rate: float, *, refused: int = 0) -> None:
        """Count events as if the receiver had been busy for some time."""
        now, tally = time.monotonic(), self.tally
        tally.last_age_s = 0.038
        for place in range(lasting_s // PERIOD_S, -1, -1):
            for periods in (tally.last_15_minutes, tally.last_24_hours):
                periods.start_period(now - place * PERIOD_S, tally.totals)
            wave = 1 + 0.1 * (place * 7 % 11 - 5) + 0.3 * math.sin(place / 500)
            tally.outcomes[Outcome.APPLIED] += int(rate * PERIOD_S * wave)
            tally.outcomes[Outcome.HANDLER_FAILED] += refused * (place < 4)


def credentials_of(scene: Scene) -> str:
    """The token, which no page may have."""
    return scene.settings.credentials.token.reveal()


@pytest.fixture
async def scene(
    node: Node, credentials: dict[str, Any], receiver: ReceiverDatabase, api: Api, monkeypatch: pytest.MonkeyPatch
) -> Scene:
    """A receiver that has stored some events, and whose page counts all of them at the first visit."""
    monkeypatch.setattr("receiver.dashboard.snapshots.COUNTING_BUDGET_S", 30)
    known = Credentials(queue_id=credentials["queue_id"], token=Secret(credentials["token"]))
    store = UncheckedStore(receiver.lane(), consumer_name=NAME, queue_id=known.queue_id)
    scene = Scene(
        ConsumeSettings(
            dsn=receiver.dsns.run,
            consumer_name=NAME,
            url=node.base_url,
            credentials=known,
            subscription_id=await subscribe(api),
        )
    )
    for number in range(60):
        kind = STATES[number * 5 % len(STATES)]
        event = an_event(
            event_id=likely_id(number),
            event_type=kind,
            queue_id=known.queue_id,
            task_id=likely_id(-number),
            result=msgspec.Raw(PERSONAL) if kind == "task.succeeded" else None,
        )
        scene.tally.record_stored(event, await store.apply(event), time.monotonic())
    return scene


@pytest.mark.long
async def test_in_good_times_it_says_so_and_results_are_only_shown_on_request(
    scene: Scene, chromium: Browser, receiver: ReceiverDatabase
) -> None:
    scene.busy(900, 3)
    succeeded = likely_id(0)
    async with scene.served() as url, watched(chromium) as browser:
        seen = []
        for path in ("", "results", f"find?id={succeeded}"):
            await browser.open(f"{url}/{path}")
            seen.append(await browser.page.content())
        assert "Everything works" in seen[0]
        assert "Last 24 hours, all receivers" in seen[1]
        assert "60 stored" in seen[1]
        assert "Its text is the one that arrived" in seen[2]
        for secret in ("Personal Data", credentials_of(scene), scene.settings.dsn.password or "?"):
            assert not any(secret in page for page in seen)
        await browser.follow(browser.page.get_by_role("link", name="Show the stored text"))
        assert '{"text":"Personal Data"}' in await browser.text()

        await browser.open(f"{url}/results")
        first = await browser.page.get_by_role("row").all_inner_texts()
        await browser.follow(browser.page.get_by_role("link", name="Older events"))
        older = await browser.page.get_by_role("row").all_inner_texts()
        assert await browser.page.get_by_role("link", name="Older events").count() == 0
        assert len(older) == 1 + 60 - MAX_EVENTS_SHOWN
        assert not set(first[1 : 1 + MAX_EVENTS_SHOWN]) & set(older)


@pytest.mark.long
async def test_problems_come_first_and_foreign_text_stays_text(
    scene: Scene, chromium: Browser, platform_dsn: DSN, api: Api, receiver: ReceiverDatabase
) -> None:
    scene.busy(50_000, 3, refused=12)
    await scene.refuse(99, f"ValueError: {BAD}", key="<b>key</b>")
    quarantine = Quarantine(receiver.lane(), consumer_name=NAME, queue_id=api.queue_id)
    wrong = RefusedEvent(
        delivery_id=likely_id(98),
        reason=Outcome.EVENT_CONFLICT,
        detail=BAD,
        text="{}",
        sha256="1" * 64,
        event_id=likely_id(0),
        task_id=None,
    )
    await quarantine.keep(wrong)
    for _ in range(3):
        await cancelled_task(api)
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'EXPIRED', cause = IF(delivery_no %% 3, NULL, %s) WHERE subscription_id = %s",
        BAD,
        scene.settings.subscription_id,
    )
    async with scene.served() as url, watched(chromium) as browser:
        await browser.open(f"{url}/machinery")
        assert (await browser.page.get_by_role("heading", level=2).all_inner_texts())[:3] == [
            "2 refused events wait for a person",
            "Orbit has given up 2 results",
            f"1 result cannot be stored: {BAD}",
        ]
        assert f"receiver quarantine redeliver --cause {shlex.quote(BAD)}" in await browser.text()
        await browser.open(f"{url}/results")
        assert "Key <b>key</b>, handler pay" in await browser.text()
        assert f"event conflict\n{BAD}" in await browser.text()
        assert f"receiver quarantine show {likely_id(98)}" in await browser.text()
        assert f"ValueError: {BAD}" in await browser.text()

        # The page follows what happens without being loaded again.
        await browser.open(url)
        scene.consumer.connected = False
        await browser.page.get_by_role("heading", name="no connection").wait_for()


@pytest.mark.long
async def test_screenshot(scene: Scene, chromium: Browser, platform_dsn: DSN, api: Api) -> None:
    """The image in docs/operations.md shows a receiver whose handler fails for some events."""
    scene.busy(50_000, 3, refused=3)
    for number in range(2):
        await scene.refuse(100 + number, FAILURE, key=f"order-471{number}")
        await cancelled_task(api)
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'EXPIRED', cause = %s WHERE subscription_id = %s",
        f"handler_failed: {FAILURE}",
        scene.settings.subscription_id,
    )
    async with scene.served() as url, watched(chromium, viewport={"width": 960, "height": 900}) as browser:
        await browser.open(f"{url}/results")
        assert FAILURE in await browser.text()
        assert await browser.overflow() == 0
        await browser.keep("receiver-page")


@pytest.mark.long
async def test_an_outage_is_explained_and_the_rest_is_still_there(scene: Scene, chromium: Browser) -> None:
    scene.settings = replace(scene.settings, dsn=DSN.parse("mysql://u:hunter22@127.0.0.1:1/none", source="test"))
    scene.busy(900, 3)
    async with scene.served() as url, watched(chromium) as browser:
        await browser.open(url)
        assert "The database does not answer" in await browser.text()
        assert "hunter22" not in await browser.page.content()
        await browser.open(f"{url}/results")
        assert re.search(r"2,\d\d\d stored", await browser.text())
        assert "hunter22" not in await browser.page.content()
        await browser.open(f"{url}/find?id={likely_id(1)}")
        assert "cannot be read" in await browser.text()
        browser.complaints.clear()  # the browser mentions the status 503


async def test_a_search_finds_stored_rows_without_orbit(scene: Scene) -> None:
    await scene.refuse(99, FAILURE)
    scene.settings = replace(scene.settings, url="http://127.0.0.1:1")
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url, timeout=30) as client:
        assert "Personal Data" in (await client.get(f"find?id={likely_id(0)}&documents=on")).raise_for_status().text
        assert FAILURE in (await client.get("find?id=order-4711")).raise_for_status().text
        assert (await client.get("find?id=unknown")).status_code == 503


@pytest.mark.long
async def test_it_says_when_the_receiver_has_stopped(scene: Scene, chromium: Browser) -> None:
    async with watched(chromium) as browser:
        async with scene.served() as url:
            await browser.open(url)
        await browser.page.get_by_role("alert").wait_for()
        browser.complaints.clear()  # the browser mentions the failed request


@pytest.mark.long
async def test_it_works_on_a_phone_without_scripts_and_with_the_keyboard(scene: Scene, chromium: Browser) -> None:
    scene.health._begin_outage()
    scene.consumer.connected = False
    await scene.refuse(99, "a" * 200, key="k" * 128)
    phone = {"viewport": {"width": 320, "height": 640}, "java_script_enabled": False, "color_scheme": "dark"}
    async with scene.served() as url, watched(chromium, **phone) as browser:
        for path in (
            "",
            "results",
            f"find?id={likely_id(1)}&documents=on",
            f"find?id={likely_id(500)}",
            "find?id=x",
            "nowhere",
        ):
            await browser.open(f"{url}/{path}")
            assert await browser.overflow() <= 0, path
            assert await browser.page.get_by_role("heading", level=1).count() == 1
        browser.complaints.clear()  # the browser mentions each answer with 404 or 400

        await browser.open(url)
        keyboard = browser.page.keyboard
        for name in ("Overview", "Tasks", "Results", "Workers"):
            await keyboard.press("Tab")
            focused = browser.page.locator(":focus")
            assert await focused.inner_text() == name
            assert await focused.evaluate("one => getComputedStyle(one).outlineStyle") == "solid"
        await keyboard.press("Tab")
        await keyboard.type(likely_id(-3).upper())
        await keyboard.press("Enter")
        await browser.page.get_by_role("heading", name=f"Task {likely_id(-3)}").wait_for()


@pytest.mark.long
async def test_the_browser_asks_for_the_token_once(scene: Scene, chromium: Browser) -> None:
    given = {"username": "anybody", "password": "correct horse battery"}
    async with scene.served(given["password"]) as url, watched(chromium, http_credentials=given) as browser:
        await browser.open(url)
        assert "Everything works" in await browser.text()
        scene.consumer.connected = False
        await browser.page.get_by_role("heading", name="no connection").wait_for()  # the script gets new pages, too


@pytest.mark.long
async def test_a_running_receiver_shows_what_it_stores(variables: dict[str, str], api: Api) -> None:
    task_id = await cancelled_task(api)
    async with ReceiverProcess("consume", "--page", "127.0.0.1:0", variables=variables) as process:
        (line,) = await process.logged(message("page"))
        await process.logged(outcome("applied"))
        async with httpx.AsyncClient(auth=AUTH, base_url=line["url"]) as client:
            overview, results, found = [await client.get(path) for path in ("", "results", f"find?id={task_id}")]
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert "Everything works" in overview.text
    assert f">…{task_id[-8:]}</a>" in results.text
    assert "cancelled" in found.text


async def test_a_recent_failure_is_on_the_overview(scene: Scene) -> None:
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        assert "Everything works" in (await client.get("")).text
        scene.tally.count(Outcome.HANDLER_FAILED, 2)
        overview = (await client.get("")).text
    assert "2 attempts did not store an event" in overview


async def test_the_search_finds_failed_results_in_the_quarantine_and_in_orbit(
    scene: Scene, api: Api, platform_dsn: DSN
) -> None:
    await scene.refuse(99, FAILURE)
    task_id = (await api.submit("order-4712")).json()["task"]["task_id"]
    await api.cancel(task_id)
    expire = "UPDATE deliveries SET state = 'EXPIRED', cause = %s WHERE subscription_id = %s"
    await named_rows(platform_dsn, expire, BAD, scene.settings.subscription_id)
    (row,) = await deliveries(platform_dsn, scene.settings.subscription_id)
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        for wanted in ("order-4711", likely_id(199)):
            found = (await client.get(f"find?id={wanted}")).text
            assert (FAILURE in found, likely_id(299) in found) == (True, True)
        for wanted in ("order-4712", task_id):
            found = (await client.get(f"find?id={wanted}")).text
            assert (row["delivery_id"] in found, "&lt;script&gt;document" in found, BAD in found) == (True, True, False)


async def test_tasks_that_are_not_submitted_are_problems_and_can_be_found(scene: Scene, application) -> None:
    await application.commit("refused", "waiting")
    await application.sql("UPDATE receiver_outbox SET state = operation_key, reason = %s", BAD)
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        overview, found = (await client.get("")).text, (await client.get("find?id=refused")).text
        assert "1 waiting, 1 refused" in (await client.get("results")).text
    assert "verdict problem" in overview
    for page in (overview, found):
        assert ("&lt;script&gt;document" in page, BAD in page) == (True, False)


async def test_a_row_under_another_id_is_noticed(scene: Scene, receiver: ReceiverDatabase) -> None:
    await receiver.sql("UPDATE receiver_inbox SET event_id = %s WHERE event_id = %s", likely_id(700), likely_id(3))
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        found = (await client.get(f"find?id={likely_id(700)}")).text
    assert f"Its text has another id:</b> <code>{likely_id(3)}</code>" in found
    assert "Its text is the one that arrived" not in found


@pytest.mark.parametrize("length", [0, 90])
async def test_an_event_that_is_cut_off_is_named_wherever_it_appears(
    scene: Scene, receiver: ReceiverDatabase, length: int
) -> None:
    await receiver.sql("UPDATE receiver_inbox SET event = LEFT(event, %s) WHERE event_id = %s", length, likely_id(59))
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        for path in ("results", f"events?at=2999-01-01T00:00:00Z&id={likely_id(0)}", f"find?id={likely_id(-59)}"):
            assert "unreadable" in (await client.get(path)).raise_for_status().text, path
        assert "cut off" in (await client.get(f"find?id={likely_id(59)}&documents=on")).text
        assert "unreadable" not in (await client.get(f"find?id={likely_id(-58)}")).text


@pytest.mark.long
async def test_controls_of_direction_reverse_nothing(
    scene: Scene, receiver: ReceiverDatabase, chromium: Browser
) -> None:
    queue_id, result = scene.settings.credentials.queue_id, msgspec.json.encode({"a": BIDI, "b": "afterwards"})
    event = an_event(event_id=likely_id(70), task_id=likely_id(71), queue_id=queue_id, result=msgspec.Raw(result))
    await UncheckedStore(receiver.lane(), consumer_name=NAME, queue_id=queue_id).apply(event)
    await scene.refuse(99, f"{BIDI} afterwards")
    async with scene.served() as url, watched(chromium) as browser:
        for path in (f"find?id={likely_id(70)}&documents=on", f"find?id={likely_id(71)}&documents=on", "results"):
            await browser.open(f"{url}/{path}")
            assert "afterwards" in await browser.text()
            assert await browser.reversed_words() == []


async def test_control_characters_are_shown_as_text_and_a_key_is_quoted(
    scene: Scene, receiver: ReceiverDatabase
) -> None:
    queue_id, text = scene.settings.credentials.queue_id, "a\x00\x1b[2J\x7f\x85\u2028\u200b\r\n\tb"
    event = an_event(event_id=likely_id(70), task_id=likely_id(71), queue_id=queue_id, key="k", labels={"file": text})
    await UncheckedStore(receiver.lane(), consumer_name=NAME, queue_id=queue_id).apply(event)
    await scene.refuse(99, text)
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url, trust_env=False) as client:
        paths = (
            f"find?id={likely_id(70)}&documents=on",
            f"find?id={likely_id(71)}",
            "find?id=k",
            "results",
            "find?id=-a$b",
        )
        pages = [html.unescape((await client.get(path)).text) for path in paths]
    assert all(page.replace("\n", "").isprintable() for page in pages)
    assert json.dumps(text)[1:-1].replace("\x7f", "\\u007f") in pages[1]
    assert "orbit task show --key='-a$b'" in pages[-1]


@pytest.mark.long
@pytest.mark.parametrize("first", ["10:01:00", "10:15:30"])
async def test_a_period_that_was_counted_early_is_counted_again(
    scene: Scene, receiver: ReceiverDatabase, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    visits, tables = [first, "11:00:00"], Queries.tables

    async def at_next_visit(queries: Queries) -> TableStats:
        return (await tables(queries))._replace(now=datetime.fromisoformat(f"2020-01-01 {visits.pop(0)}"))

    monkeypatch.setattr(Queries, "tables", at_next_visit)
    for name in ("RECOUNT_S", "DATABASE_EVERY_S"):
        monkeypatch.setattr(f"receiver.dashboard.snapshots.{name}", 0)
    async with scene.served() as url, httpx.AsyncClient(auth=AUTH, base_url=url) as client:
        for count in (7, 60):
            await receiver.sql("UPDATE receiver_inbox SET accepted_at = '2020-01-01 10:00:30' LIMIT %s", count)
            assert f"<title>10:00: {count} stored" in (await client.get("results")).text


@pytest.mark.parametrize("statement", [OLDER, COUNT_IN_PERIOD], ids=["list", "count"])
async def test_the_index_is_enough_to_find_events_by_time(receiver: ReceiverDatabase, statement: Statement) -> None:
    await receiver.sql(
        "INSERT INTO receiver_inbox WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < 1000)"
        " SELECT %s, %s, LPAD(i, 32, '0'), '{}', '', 1, DATE '2026-01-31' + INTERVAL i HOUR FROM n",
        NAME,
        QUEUE,
    )
    await receiver.sql("ANALYZE TABLE receiver_inbox")
    begin = datetime(2026, 2, 3, tzinfo=UTC).replace(tzinfo=None)
    given: dict[str, Any] = {"consumer_name": NAME, "queue_id": QUEUE, "at": begin, "event_id": "", "count": 5}
    given |= {"begin": begin, "end": begin + timedelta(minutes=15), "most": 1000}
    sql = statement.sql({name: given[name] for name in statement.names}).decode()
    ((plan,),) = (row.values() for row in await receiver.sql(f"EXPLAIN FORMAT=TREE {sql}"))
    assert re.search(r"Covering index (range scan|lookup) on receiver_inbox using by_time", plan), plan
    assert "Sort" not in plan
