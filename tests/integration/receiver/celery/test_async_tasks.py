"""Tasks of Celery that are `async def`."""

import asyncio
import inspect

import pytest
from celery import VERSION, Task, current_task, group
from flask import Flask, current_app
from pydantic import BaseModel
from sentry_sdk.integrations.celery import _wrap_task_call

from receiver.celery.tracer import awaiting
from receiver.core.handler.sql.guard import NotAllowed
from tests.support.receiver.fixtures.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures


class Order(BaseModel):
    number: int


async def double(number):
    await asyncio.sleep(0)
    return 2 * number


@pytest.mark.skipif(VERSION < (5, 5), reason="the option pydantic is new in Celery 5.5")
async def test_an_async_task_is_awaited_inside_its_options(site):
    seen, loops = [], set()

    async def work(self, order: Order) -> Order:
        loops.add(asyncio.get_running_loop())
        seen.append(await asyncio.to_thread(lambda: current_task.request.retries))
        if not self.request.retries:
            raise KeyError
        site.echo.delay("sent")
        return Order(number=order.number + 1)

    task = site.task(work, bind=True, pydantic=True, autoretry_for=[KeyError], default_retry_delay=0)
    assert await site.value(task.s({"number": 1})) == {"number": 2}
    assert seen == [0, 1]
    assert (len(loops), site.calls) == (1, ["sent"])


class RunsIt(Task):
    def __call__(self, *args):
        assert inspect.iscoroutinefunction(self.run)
        return asyncio.run(self.run(*args))


class AwaitsIt(Task):
    async def __call__(self, *args):
        return await self.run(*args)


@pytest.mark.long
async def test_each_way_to_call_an_async_task_runs_it(site):
    task = site.task(double)

    def decorated(function):
        return lambda number: function(number)  # noqa: PLW0108

    async def awaits(number):
        return await task(number)

    async def applies(number):
        return task.apply([number]).result

    async def recurses(self, number):
        return 2 + await self(number - 1) if number else 0

    # Sentry wraps a task when its tracer is built, and so around our wrapper.
    awaiting.prepare_task(task)
    task.__class__.__call__ = _wrap_task_call(task, task.__class__.__call__)

    functions = [decorated(double), awaits, applies, lambda number: asyncio.run(task(number))]
    tasks = [*map(site.task, functions), *(site.task(double, base=base) for base in (RunsIt, AwaitsIt))]
    tasks += [task, site.task(recurses, bind=True)]
    assert await site.value(group(task.s(1) for task in tasks)) == [2] * 8
    assert await site.value(task.map([1, 2])) == [2, 4]
    assert await site.value(task.chunks([(1,), (2,)], 1)) == [[2], [4]]


@pytest.mark.long
async def test_the_base_class_of_flask_fails_with_advice_that_works(site):
    flask_app = Flask("shop")

    class FlaskTask(Task):
        def __call__(self, *args, **kwargs):
            with flask_app.app_context():
                return self.run(*args, **kwargs)

    class AsyncFlaskTask(Task):
        async def __call__(self, *args, **kwargs):
            with flask_app.app_context():
                return await self.run(*args, **kwargs)

    async def name():
        return current_app.name

    async def opens_context():
        with flask_app.app_context():
            return await name()

    async def errback(request, error, traceback):
        site.calls.append(str(error))

    advised = [site.task(opens_context, base=Task), site.task(name, base=AsyncFlaskTask)]
    await site.ended(site.task(name, base=FlaskTask, ignore_result=True).s().on_error(site.task(errback).s()))
    (message,) = site.calls
    assert "async def __call__" in message
    assert await site.value(group(task.s() for task in advised)) == ["shop"] * 2


async def test_an_eager_call_awaits_it_also_in_a_running_loop(make_site):
    assert make_site(task_always_eager=True).task(double).delay(2).get() == 4


async def test_eager_calls_can_be_nested(make_site):
    async def countdown(number):
        return number and 1 + task.delay(number - 1).result

    task = make_site(task_always_eager=True).task(countdown)
    assert task.delay(3).get() == 3


async def test_exactly_once_advises_once(site):
    with pytest.raises(NotAllowed, match=r"cannot be async.*once\(session="):
        await site.value(site.task(double, exactly_once=True).s(1))
