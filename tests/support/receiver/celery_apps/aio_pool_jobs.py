"""A Celery app with the tracer of celery-aio-pool, and tasks and hooks that share an async engine.

If that library is not installed, this has the few lines of it that matter: its tracer calls a task on its own loop.
"""

import asyncio
import os
import sys
import threading
from functools import cache
from importlib.util import find_spec
from types import ModuleType

import celery.app.trace
from celery import Celery, Task
from sentry_sdk.integrations.celery import _patch_build_tracer

from receiver.celery.tracer.closure import wrap_task_function
from tests.support.receiver.celery_apps.database_loop_jobs import async_engine

_celerys_tracer = celery.app.trace.build_tracer


@cache
def _loop_of_pool():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


def _run_in_pool(call):
    async def run():
        value = await asyncio.to_thread(call)
        return await value if asyncio.iscoroutine(value) else value

    return asyncio.run_coroutine_threadsafe(run(), _loop_of_pool()).result()


def _stand_in_tracer(name, task, **options):
    tracer = _celerys_tracer(name, task, **options)
    wrap_task_function(tracer, _run_in_pool)
    return tracer


if find_spec("celery_aio_pool") is None:
    sys.modules["celery_aio_pool"] = ModuleType("celery_aio_pool")
    sys.modules["celery_aio_pool"].build_async_tracer = _stand_in_tracer

import celery_aio_pool  # noqa: E402

celery.app.trace.build_tracer = celery_aio_pool.build_async_tracer
celery.app.trace.reset_worker_optimizations()
if os.environ.get("WITH_SENTRY"):
    _patch_build_tracer()

loops = set()


async def use_engine():
    """Return how many loops have used the engine."""
    loops.add(asyncio.get_running_loop())
    async with async_engine().connect() as connection:
        await connection.exec_driver_sql("SELECT SLEEP(0.01)")
    return len(loops)


class Base(Task):
    async def before_start(self, *_):
        self.request.has_started = await use_engine()

    async def on_success(self, *_):
        await use_engine()


app = Celery(
    "aio", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend", task_cls=Base
)


@app.task(name="aio.awaits", bind=True, shared=False)
async def awaits(self):
    assert self.request.has_started
    return await use_engine()


@app.task(name="aio.retries", autoretry_for=[KeyError], shared=False)
async def retries():
    return await use_engine()


@app.task(name="aio.returns_coroutine", shared=False)
def returns_coroutine():
    return use_engine()


@app.task(name="aio.has_sentry", bind=True, shared=False)
def has_sentry(self):
    return hasattr(self, "_sentry_is_patched")
