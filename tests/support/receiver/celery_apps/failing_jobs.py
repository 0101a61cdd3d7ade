"""A Celery app with a task for each failure that needs an operator. They fail while the file `BROKEN` exists."""

import os
import time
from pathlib import Path

from celery import Celery
from celery.exceptions import Ignore

from receiver.celery import app_of

celery = Celery(
    "troubled",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)
celery.conf.task_routes = {"shop.mail": {"queue": "mail"}}


def task(function=None, **options):
    if function is None:
        return lambda function: task(function, **options)
    return celery.task(name=f"shop.{function.__name__}", shared=False, **options)(function)


def _is_broken():
    return Path(os.environ["BROKEN"]).exists()


@task
def echo(*words):
    return words


@task
def mail(address):
    return address


@task(bind=True, max_retries=1)
def charge(self, order):
    if _is_broken():
        raise self.retry(exc=ConnectionError(f"no answer for {order}"), countdown=0)
    return order


@task
def ship(order):
    if _is_broken():
        os._exit(1)
    return order


@task
def linger():
    while _is_broken():
        time.sleep(0.05)


def _book(word, tx):
    tx.execute("INSERT INTO notes (task_key, said) VALUES (:word, 'booked')", {"word": word})
    if _is_broken():
        raise LookupError(f"no wallet {word}")


@task(exactly_once=True)
def credit(word, tx=None):
    _book(word, tx)


@task(exactly_once=True, throws=(LookupError,))
def debit(word, tx=None):
    _book(word, tx)


@task(bind=True)
def hand_over(self, word):
    return self.replace(echo.s(word))


@task
def shrug(word):
    if _is_broken():
        raise Ignore
    return word


@celery.task(name="订单.发送", shared=False)
def send_order(order):
    raise LookupError(order)


@app_of(celery).task("shop.step")
def step(word: str) -> str:
    if word == "broken" and _is_broken():
        raise ValueError(word)
    return word


@app_of(celery).task("shop.tidy", cron="0 3 1 1 *")
def tidy() -> None:
    pass
