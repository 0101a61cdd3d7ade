"""Hooks of Celery's tasks that are `async def`."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock, patch

import pytest
from celery import Task
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from receiver import once
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

long = pytest.mark.long
HOOKS = ("before_start", "on_success", "on_failure", "on_retry", "after_return")


def base_class(calls, *, is_async=True, raises_in=None, loops=None):
    def hook(name):
        def plain(self, *_):
            assert self.request.id is not None
            calls.append(name)
            if name == raises_in:
                raise OSError

        async def awaited(self, *_):
            await asyncio.sleep(0)
            if loops is not None:
                loops.add(asyncio.get_running_loop())
            plain(self)

        return awaited if is_async else plain

    return type("Base", (Task,), {name: hook(name) for name in HOOKS})


def retries_once(self, fails):
    if not self.request.retries:
        raise self.retry(countdown=0)
    if fails:
        raise KeyError


@pytest.mark.parametrize("is_eager", [False, pytest.param(True, marks=long)])
async def test_each_hook_is_awaited_on_the_loop_of_the_tasks(site, is_eager):
    loops = set()

    async def awaited(self, fails):
        loops.add(asyncio.get_running_loop())
        retries_once(self, fails)

    base = base_class(site.calls, loops=loops)
    for call in (site.task(awaited, bind=True, base=base).s(False), site.task(retries_once, bind=True, base=base).s(1)):
        await (asyncio.to_thread(call.apply) if is_eager else site.ended(call))
    retried = ["before_start", "on_retry", "before_start"]
    assert site.calls == [*retried, "on_success", "after_return", *retried, "on_failure", "after_return"]
    assert len(loops) == 1


@long
@pytest.mark.filterwarnings("ignore:Exception raised outside body")
@pytest.mark.parametrize("name", HOOKS)
async def test_one_that_raises_has_the_effect_of_a_plain_one(site, name):
    async def observe(is_async):
        calls = []
        task = site.task(retries_once, bind=True, base=base_class(calls, is_async=is_async, raises_in=name))
        result = await site.ended(task.s(name == "on_failure"))
        return calls, await site.state(result.id), [(event.state, event.error_code) for event in site.events]

    observed = await observe(is_async=True)
    assert name in observed[0]
    assert observed == await observe(is_async=False)


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
@pytest.mark.parametrize(
    "backend", ["cache+memory://", pytest.param("receiver.celery:Backend", marks=long), pytest.param(None, marks=long)]
)
async def test_a_task_that_has_failed_keeps_its_cause_if_its_hook_raises_too(site, backend):
    def fails():
        site.calls.append("task")
        raise KeyError

    site.app.conf.result_backend = backend
    base = base_class([], is_async=False, raises_in="on_failure")
    await site.ended(site.task(fails, base=base, acks_late=True).s())
    (event,) = site.events
    assert (site.calls, event.state, json.loads(event.result)["exception"]) == (["task"], "FAILED", "KeyError")


@long
async def test_those_of_an_exactly_once_body_are_awaited(site):
    await site.ended(site.task(lambda: site.calls.append("body"), exactly_once=True, base=base_class(site.calls)).s())
    assert site.calls == ["before_start", "body", "on_success", "after_return"]


@long
async def test_the_application_still_gets_the_coroutine_and_can_mock_the_hook(site):
    class Base(base_class(site.calls)):
        async def on_success(self, *arguments):
            await super().on_success(*arguments)
            await self.on_retry()

    task = site.task(lambda: None, base=Base)
    with patch.object(task, "before_start", Mock()):
        await asyncio.to_thread(task.apply, throw=True)
    site.calls.clear()
    await asyncio.to_thread(task.apply, throw=True)
    assert site.calls == ["before_start", "on_success", "on_retry", "after_return"]
    with patch.object(Base, "on_success", AsyncMock()) as mock:
        await asyncio.to_thread(task.apply, throw=True)
    mock.assert_awaited_once()


async def test_a_hook_cannot_take_the_receipt_of_a_task_that_has_failed(site):
    engine = create_async_engine(site.shop.dsn.replace("mysql:", "mysql+aiomysql:", 1).partition("?")[0])

    @once(session=async_sessionmaker(engine))
    async def write(session):
        site.calls.append("written")

    class Base(Task):
        async def on_failure(self, *_):
            try:
                await write()
            except Exception as error:  # noqa: BLE001
                site.calls.append(str(error))
            await engine.dispose()

    await site.ended(site.task(lambda: 1 / 0, base=Base).s())
    (refusal,) = site.calls
    assert "hook" in refusal


@long
@pytest.mark.filterwarnings("ignore:Exception raised outside body")
async def test_a_task_that_its_hook_retries_is_no_failure_for_a_person_to_retry(site):
    class Base(Task):
        def on_failure(self, *_):
            if not site.calls:
                site.calls.append("retried")
                self.retry(countdown=0)

    def fails_once(self):
        if not self.request.retries:
            raise KeyError

    site.app.conf.result_backend = None
    await site.ended(site.task(fails_once, bind=True, base=Base).s())
    assert [event.state for event in site.events] == ["CANCELLED", "SUCCEEDED"]
