"""A user's Celery app, whose tasks note each of their runs. `python celery_shop.py KIND:NAME...` sends tasks.

It prints the id of each. With `--read ID...`, it prints what the result backend says.
"""

import json
import os
import sys
from datetime import UTC, datetime

from celery import Celery, signals
from sqlalchemy import NullPool, create_engine, text

import receiver.celery

NOTE = "INSERT INTO runs VALUES (:name, :value, UTC_TIMESTAMP(6))"

app = Celery("shop", broker_transport="receiver.celery:Transport", backend=f"file://{os.environ['SHOP_BACKEND']}")
app.conf.worker_pool = "threads"
runner = receiver.celery.app_of(app)


def transaction():
    url = os.environ["ORBIT_RECEIVER_DSN"].replace("mysql://", "mysql+pymysql://")
    return create_engine(url, isolation_level="READ COMMITTED", poolclass=NullPool).begin()


def note(name, value):
    with transaction() as connection:
        connection.execute(text(NOTE), {"name": name, "value": value})


@app.task(name="shop.add")
def add(number, name):
    note(name, number)
    return number + 1


@app.task(name="shop.watched")
def watched(name):
    return {"name": name, "note": "结果"}


@receiver.celery.on_success(watched)
def seen(tx, _event, result):
    tx.execute(NOTE, {"name": result["name"], "value": len(result["note"])})


def book(cents, name, tx):
    tx.execute(NOTE, {"name": name, "value": cents})
    add.delay(cents, f"{name}, receipt")
    return cents * 2


@app.task(name="shop.credit", exactly_once=True)
def credit(cents, name, tx=None):
    return book(cents, name, tx)


# A worker can take this one, and leave all other tasks waiting.
@app.task(name="shop.refund", exactly_once=True, queue="refunds")
def refund(cents, name, tx=None):
    return book(cents, name, tx)


@signals.task_success.connect(sender=credit)
def announced(sender, result, **_):
    note(f"{sender.request.args[1]}, signal", result)


KINDS = {
    "plain": lambda name: add.delay(1, name=name),
    "chain": lambda name: (add.s(1, name) | add.s(f"{name}, next")).delay(),
    "eta": lambda name: add.apply_async((1, name), countdown=4),
    "distant": lambda name: add.apply_async((1, name), eta=datetime(2100, 1, 1, tzinfo=UTC)),
    "watched": watched.delay,
    "credit": lambda name: (credit.s(5, name) | add.s(f"{name}, next")).delay(),
    "refund": lambda name: refund.delay(5, name),
}


def send(arguments):
    with transaction() as connection, receiver.celery.joining(connection):
        return {name: KINDS[kind](name).id for kind, name in (one.split(":") for one in arguments)}


def read(ids):
    return [[one.state, one.result] for one in map(app.AsyncResult, ids)]


if __name__ == "__main__":
    print(json.dumps(read(sys.argv[2:]) if sys.argv[1] == "--read" else send(sys.argv[1:])))
