"""A Celery app whose worker calls `first_time` without a source in other threads, prints the answers, and stops."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import async_to_sync
from celery import Celery
from celery.signals import worker_ready
from sqlalchemy import create_engine

import receiver.celery  # noqa: F401 - importing it must not make this worker look like ours
from receiver import first_time

celery = Celery(broker="memory://")
celery.conf.worker_redirect_stdouts = False


def ask():
    with create_engine("sqlite://").begin() as connection:
        try:
            return first_time(connection)
        except TypeError as error:
            return str(error)


@celery.task
def plain():
    return ask()


@celery.task(name="awaiting")
def awaiting():
    async def awaiting():  # has the task's name, as when a decorator applies `async_to_sync`
        return ask()

    return async_to_sync(awaiting)()


@celery.task
def report(worker_pid=None):
    try:
        with ThreadPoolExecutor(1) as thread:
            answers = [thread.submit(call).result() for call in (plain, plain.run, lambda: plain.apply().result)]
        print(json.dumps([*answers, awaiting.run()]), flush=True)
    finally:
        if worker_pid:
            os.kill(worker_pid, signal.SIGTERM)


@worker_ready.connect
def send(**_):
    report.delay(os.getpid())
