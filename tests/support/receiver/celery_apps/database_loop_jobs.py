"""A Celery app, with Django's settings or without, whose tasks keep using the database."""

import asyncio
import itertools
import os
import time
from functools import cache
from unittest import mock

import msgspec
from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded
from kombu.exceptions import DecodeError, EncodeError

app = Celery(
    "looping",
    broker_transport="receiver.celery:Transport",
    result_backend=os.environ.get("LOOPING_BACKEND", "receiver.celery:Backend"),
    worker_pool=os.environ.get("LOOPING_POOL", "prefork"),
)


@app.task(name="looping.length", shared=False)
def length(value):
    return len(value)


@app.task(name="looping.loop", bind=True, shared=False)
def loop(self, what):
    """Repeat a call until a time limit ends the task. Return if the calls alone have lasted far longer."""
    call = {
        "update_state": lambda: self.update_state(state="PROGRESS"),
        "delay": lambda: length.apply_async(("",), countdown=3600),
        "read": lambda: app.AsyncResult("unknown").state,
    }[what]
    limit_s = min(filter(None, self.request.timelimit))
    counted_s = 0.0
    try:
        while counted_s < 3 * limit_s:
            began = time.monotonic()
            call()
            counted_s += min(time.monotonic() - began, 0.1)  # on a busy machine, a call can really stall
    except SoftTimeLimitExceeded:
        call()  # as a task does that saves its progress
        raise
    except (EncodeError, DecodeError) as error:
        raise error.args[0] from None  # with any broker, kombu wraps a limit that strikes in its serializer
    return "overrun"


@app.task(name="looping.send_slowly", shared=False)
def send_slowly(slow_call):
    """Send a task, and let the time limit strike in the encoding of its payload that has this number."""
    encode, numbers = msgspec.json.encode, itertools.count()

    def encode_slowly(value, **options):
        if isinstance(value, msgspec.Raw) and next(numbers) == slow_call:
            time.sleep(30)
        return encode(value, **options)

    with mock.patch.object(msgspec.json, "encode", encode_slowly):
        length.delay("")


@cache
def async_engine():
    from sqlalchemy.ext.asyncio import create_async_engine

    url = os.environ["ORBIT_RECEIVER_DSN"].replace("mysql:", "mysql+aiomysql:", 1).partition("?")[0]
    return create_async_engine(url, pool_size=1, max_overflow=0)


@app.task(name="looping.query", bind=True, shared=False)
async def query(self, seconds, blocks=False):
    """Return the id of the pool's only connection, and how many coroutines the loop has."""
    own_id = self.request.id
    if blocks:
        time.sleep(seconds)
    async with async_engine().connect() as connection:
        result = await connection.exec_driver_sql("SELECT CONNECTION_ID(), SLEEP(%s)", (seconds,))
    assert self.request.id == own_id is not None
    return result.scalar(), len(asyncio.all_tasks())
