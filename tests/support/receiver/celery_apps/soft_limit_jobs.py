"""A Celery app whose tasks let their soft limit expire inside a call of ours."""

import asyncio
import math
import os
import time
from contextlib import suppress
from dataclasses import dataclass

from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded
from sqlalchemy import create_engine, event
from sqlalchemy.orm import sessionmaker

from orbit.sdk.runner.current import ATTEMPT, reraising_interruption
from orbit.sdk.runner.processes.limits import OwnLimits
from receiver import App, once, outbox

app = Celery("limited", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")


def expire(*_):
    """End the soft time now, and wait for its signal. Only the first call of an attempt does so."""
    if ATTEMPT.get().interruption is None:
        OwnLimits.current._begin(0, math.inf)
        while True:  # one long sleep would miss a signal that arrives just before it
            time.sleep(0.01)


@dataclass(slots=True)
class Slow:
    number: int = 1

    def __getattribute__(self, name):
        if name == "number":
            expire()
        return object.__getattribute__(self, name)


@App().task("limited.other")
def other(payload: dict): ...


def call_once(function=lambda session: None, expires_in=None):
    engine = create_engine(os.environ["ORBIT_RECEIVER_DSN"].replace("mysql:", "mysql+pymysql:", 1).partition("?")[0])
    if expires_in:
        event.listen(engine, expires_in, expire)
    once(function, session=sessionmaker(engine))()


def handle_the_limit(session):
    with suppress(SoftTimeLimitExceeded):
        expire()


async def handle_beside_a_call():
    async def call():
        with reraising_interruption():
            await asyncio.sleep(0)

    async def handle():
        handle_the_limit(None)

    await asyncio.gather(call(), handle())


CALLS = {
    "submit": lambda: other.submit(Slow()),
    "statement": lambda: other.statement(Slow()),
    "outbox": lambda: outbox.task("other", Slow(), key="key"),
    "value": lambda: call_once(lambda session: Slow()),
    "pool": lambda: call_once(expires_in="reset"),
    "handled in once": lambda: call_once(handle_the_limit),
    "handled beside": lambda: asyncio.run(handle_beside_a_call()),
}


@app.task(name="limited.call", shared=False, soft_time_limit=600)
def call(name):
    try:
        CALLS[name]()
    except Exception as error:  # noqa: BLE001 - the test compares its class
        return type(error).__name__
    return "returned" if ATTEMPT.get().interruption else "never expired"
