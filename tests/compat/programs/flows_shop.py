"""A user's Celery app that gets our result backend with SHOP_RESULT_BACKEND, and a task of its App for `after`.

As a program, it does each of its arguments, and prints the outcomes by name. `KIND:NAME` sends something, and
`state:ID` asks Celery.
"""

import json
import os
import sys

from celery import Celery, chord
from sqlalchemy import NullPool, create_engine, text

import receiver.celery

NOTE = "INSERT INTO runs (name) VALUES (:name)"
LARGE = "x" * 600_000

app = Celery(
    "shop",
    broker_transport="receiver.celery:Transport",
    backend=os.environ.get("SHOP_RESULT_BACKEND") or f"file://{os.environ['SHOP_BACKEND']}",
)
engine = create_engine(os.environ["SHOP_DSN"].replace("mysql://", "mysql+pymysql://"), poolclass=NullPool)


def note(name):
    with engine.begin() as connection:
        connection.execute(text(NOTE), {"name": name})


@app.task(name="shop.plain")
def plain(name, content=LARGE):
    assert content == LARGE
    note(name)


@app.task(name="shop.fails")
def fails(name):
    note(name)
    raise LookupError("no such order")


@app.task(name="shop.alarm")
def alarm(name):
    """Celery only sends an errback as a task if it has one parameter."""
    note(name)


@app.task(name="shop.retries", bind=True)
def retries(self, name):
    note(f"{name}, next" if self.request.retries else name)
    if not self.request.retries:
        raise self.retry(countdown=0)


@app.task(name="shop.credit", exactly_once=True)
def credit(name, tx=None):
    tx.execute(NOTE, {"name": name})


@receiver.celery.app_of(app).task("shop.load", queue_name="members")
def load(name: str):
    note(name)


@receiver.celery.app_of(app).task("shop.report")
def report(name: str):
    note(name)


def send(kind, name):
    """Return the id of the last task. Its name is that of the first one, with `, next`."""
    following = plain.si(f"{name}, next")
    signature = {
        "plain": plain.si(name),
        "chain": plain.si(name) | following,
        "large": plain.si(name, LARGE) | following,
        "routed": plain.si(name).set(queue="later") | following,
        "fails": fails.si(name).on_error(alarm.si(f"{name}, next")),
        "retries": retries.si(name),
        "credit": credit.si(name) | following,
        "chord": chord([plain.si(name).set(queue="later")], plain.si(f"{name}, next", LARGE)),
    }[kind]
    return signature.delay().id


def do(kind, name):
    if kind == "state":
        return app.AsyncResult(name).state
    if kind != "after":
        return send(kind, name)
    with engine.begin() as connection:
        connection.execute(load.statement(name, key=name))
        connection.execute(report.statement(f"{name}, next", key=f"{name}-next", after=[name]))
    return None


if __name__ == "__main__":
    steps = [one.split(":") for one in sys.argv[1:]]
    print(json.dumps({name: do(kind, name) for kind, name in steps}))
