"""A new Celery app with our result backend for each test, whose tasks `run_tasks` runs."""

from asyncio import to_thread
from uuid import uuid4

import pytest
from celery import Celery

from receiver.testing import run_tasks


class Site:
    """A Celery app of one test. Result functions belong to a task's name for ever, so no name is used twice."""

    def __init__(self, shop, **settings):
        self.shop, self.calls = shop, []
        self.app = Celery(uuid4().hex, set_as_current=False)
        self.app.conf.update(
            broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend", **settings
        )
        self.echo = self.task(lambda value: self.calls.append(value) or value)

    def task(self, function, **options):
        function.__name__ = function.__name__.replace("<lambda>", "work")  # Celery compiles a function of this name
        return self.app.task(name=f"api.{uuid4().hex}", shared=False, **options)(function)

    async def run(self):
        events = []
        while more := await run_tasks(self.app, dsn=self.shop.dsn, raise_errors=False):
            events += more
        return events

    async def ended(self, canvas):
        result = await to_thread(canvas.apply_async)
        self.events = await self.run()
        return result

    async def value(self, canvas):
        return await to_thread((await self.ended(canvas)).get, timeout=0)

    def read(self, task_id):
        """Return a state and its value, past every cache."""
        meta = self.app.backend.get_task_meta(task_id, cache=False)
        return meta["status"], meta["result"]

    async def state(self, task_id):
        return (await to_thread(self.read, task_id))[0]


@pytest.fixture
def make_site(monkeypatch, shop):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    return lambda **settings: Site(shop, **settings)


@pytest.fixture
def site(make_site):
    return make_site()
