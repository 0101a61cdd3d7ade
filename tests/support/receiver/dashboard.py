"""The fixture `desk`: the dashboard without a web server, for the tasks of `troubled_jobs` with a separate Orbit."""

from asyncio import to_thread
from contextlib import asynccontextmanager
from html.parser import HTMLParser
from urllib.parse import parse_qsl, urlsplit

import pytest

from orbit.mysql.pool import LanePool
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.runtime.monitor import Page
from orbit.sdk import OrbitClient
from receiver.dashboard import site
from receiver.dashboard.request import Connections, PageRequest
from receiver.observe.tasks.history import find_task
from receiver.observe.tasks.lists import TaskFilter, read_page
from receiver.observe.tasks.reader import TaskReader
from receiver.settings import load_consume_settings
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver import jobs
from tests.support.receiver.library import engine_of
from tests.support.receiver.process import ReceiverProcess, message, receiver_variables, subscribe


class Shown(HTMLParser):
    """A page with its text, its links by their labels or texts, and the hidden fields of its form that posts."""

    def __init__(self, fragment):
        super().__init__()
        self.title, self.html, self.status = fragment
        self.links, self.form, self.action, self._texts, self._link = [], {}, None, [], None
        self.feed(self.html)
        self.text = " ".join("".join(self._texts).split())

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        self._texts.append(" " if tag in {"td", "dd", "dt", "span", "p"} else "")
        if tag == "a":
            self._link = (attrs["href"], attrs.get("aria-label"), len(self._texts))
        elif tag == "form" and attrs.get("method") == "post":
            self.action = attrs["action"]
        elif tag == "input" and attrs.get("type") == "hidden" and self.action:
            self.form[attrs["name"]] = attrs["value"]

    def handle_endtag(self, tag):
        if tag == "a":
            href, label, start = self._link
            self.links.append((label or "".join(self._texts[start:]).strip(), href))

    def handle_data(self, data):
        self._texts.append(data)

    def link(self, start):
        (href,) = {href for label, href in self.links if label.startswith(start)}
        return href


class Desk:
    def __init__(self, variables, lanes, dsn, broken):
        self.variables, self.lanes, self.dsn, self.broken = variables, lanes, dsn, broken
        self.settings = load_consume_settings(variables)

    @asynccontextmanager
    async def connect(self):
        async with OrbitClient(self.settings.url, self.settings.credentials, on_behalf_of="alice") as client:
            yield Connections(self.settings, client, self.lanes, {})

    @asynccontextmanager
    async def reading(self):
        async with self.connect() as (settings, client, lanes, _):
            yield await TaskReader.open(settings, client, lanes)

    async def open(self, href, form=None, **more):
        """Follow a link, or post a form, and then any redirection."""
        url = urlsplit(href)
        fields = dict(parse_qsl(url.query)) | (form or {})
        options = {"may_change": True, "user": "alice", "csrf": ("csrf", "token")} | more
        visit = PageRequest(path=url.path.removeprefix("./"), fields=fields, is_post=form is not None, **options)
        found = await site.respond(visit, self.connect)
        return await self.open(found.headers["Location"]) if isinstance(found, Page) else Shown(site.render(found))

    async def press(self, href, **fields):
        """Press a button, and say yes."""
        question = await self.open(href)
        return await self.open(question.action, question.form | fields)

    async def task(self, text):
        async with self.reading() as reader:
            return await find_task(reader, text)

    async def until(self, **states):
        """Wait until the tasks with these ids have these states."""
        for text, state in states.items():
            await eventually(lambda text=text: self.task(text), lambda one, s=state: one and one.status.state == s)

    async def listed(self, limit=50, **conditions):
        """Return the ids in a whole list."""
        ids, positions = [], None
        async with self.reading() as reader:
            while positions is None or positions:
                page = await read_page(reader, TaskFilter(**conditions), limit, positions)
                ids, positions = ids + [one.id for one in page.tasks], page.next
        return ids

    async def send(self, *signatures, **by_id):
        for one in (*signatures, *(one.set(task_id=name) for name, one in by_id.items())):
            await to_thread(one.apply_async)

    async def commit(self, *statements):
        def write():
            with engine_of(self.dsn).begin() as connection:
                for one in statements:
                    connection.execute(one)

        await to_thread(write)

    async def notes(self):
        return sorted(row["task_key"] for row in await named_rows(self.dsn, "SELECT task_key FROM notes"))

    @asynccontextmanager
    async def working(self, *options):
        app = "tests.support.receiver.troubled_jobs:celery"
        async with ReceiverProcess("work", app, "-c", "2", "-n", "one@shop", *options, variables=self.variables) as one:
            await one.logged(message("working"))
            await eventually(lambda: self.open("workers"), lambda page: "one@shop" in page.text)
            yield one


@pytest.fixture
async def desk(monkeypatch, tmp_path, node, credentials, receiver, api):
    (broken := tmp_path / "broken").touch()
    dsn = receiver.dsns.admin
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", dsn.render())
    await receiver.sql(jobs.SCHEMA)
    subscription_id = await subscribe(api, event_types=sorted(RESULT_EVENT_TYPES))
    about = {"url": node.base_url, "credentials": credentials, "subscription_id": subscription_id}
    variables = receiver_variables(tmp_path, dsn=dsn, **about) | {"BROKEN": str(broken)}
    async with LanePool(dsn, 2, name="desk") as lanes:
        yield Desk(variables, lanes, dsn, broken)
