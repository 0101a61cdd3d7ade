"""Tasks of Celery that are `async def`."""

import asyncio
import inspect

import pytest
from celery import Task, current_task, group
from pydantic import BaseModel

from receiver.handler.guard import NotAllowed
from tests.support.receiver.celery_site import make_site, site  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures


class Order(BaseModel):
    number: int


async def double(number):
    await asyncio.sleep(0)
    return 2 * number


async def test_an_async_task_is_awaited_inside_its_options_and_its_base_class(site):
    seen, loops = [], set()

    class InContext(Task):
        def __call__(self, *args, **kwargs):
            seen.append("open")
            try:
                return super().__call__(*args, **kwargs)
            finally:
                seen.append("close")

    async def work(self, order: Order) -> Order:
        loops.add(asyncio.get_running_loop())
        seen.append(await asyncio.to_thread(lambda: current_task.request.retries))
        if not self.request.retries:
            raise KeyError
        site.echo.delay("sent")
        return Order(number=order.number + 1)

    task = site.task(work, bind=True, base=InContext, pydantic=True, autoretry_for=[KeyError], default_retry_delay=0)
    assert await site.value(task.s({"number": 1})) == {"number": 2}
    assert seen == ["open", 0, "close", "open", 1, "close"]
    assert (len(loops), site.calls) == (1, ["sent"])


class RunsIt(Task):
    def __call__(self, *args):
        assert inspect.iscoroutinefunction(self.run)
        return asyncio.run(self.run(*args))


class AwaitsIt(Task):
    async def __call__(self, *args):
        return await self.run(*args)


class KeepsIt(Task):
    def __call__(self, *args):
        value = self.run(*args)
        self.was_called = True
        return value


class UsesIt(Task):
    def __call__(self, *args):
        value = self.run(*args)
        self.last = repr(value)
        return value


@pytest.mark.long
async def test_each_way_to_call_an_async_task_runs_it(site):
    task = site.task(double)

    def decorated(function):
        return lambda number: function(number)  # noqa: PLW0108

    async def awaits(number):
        return await task(number)

    async def applies(number):
        return task.apply([number]).result

    functions = [decorated(double), awaits, applies, lambda number: asyncio.run(task(number))]
    tasks = [*map(site.task, functions), *(site.task(double, base=base) for base in (RunsIt, AwaitsIt, KeepsIt))]
    assert await site.value(group(task.s(1) for task in tasks)) == [2] * 7
    assert await site.value(task.map([1, 2])) == [2, 4]
    assert await site.value(task.chunks([(1,), (2,)], 1)) == [[2], [4]]


@pytest.mark.long
async def test_a_coroutine_that_a_base_class_only_looks_at_is_a_failure_for_an_async_errback(site):
    async def errback(request, error, traceback):
        site.calls.append(str(error))

    await site.ended(site.task(double, base=UsesIt, ignore_result=True).s(1).on_error(site.task(errback).s()))
    (message,) = site.calls
    assert "async def __call__" in message


async def test_an_eager_call_awaits_it_also_in_a_running_loop(make_site):
    assert make_site(task_always_eager=True).task(double).delay(2).get() == 4


async def test_exactly_once_advises_once(site):
    with pytest.raises(NotAllowed, match=r"cannot be async.*once\(session="):
        await site.ended(site.task(double, exactly_once=True).s(1))
