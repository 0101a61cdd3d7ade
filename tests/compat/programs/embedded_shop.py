"""A user's Celery app with what 0.6.0 has added, with or without Django. Its tasks note each of their runs.

As a program, it does each of its arguments, and prints the outcomes by name. `KIND:NAME` sends a task,
`KIND:NAME:QUEUE` sends it to a queue, and `ping:WORKER` asks a worker.
"""

import json
import os
import sys
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from celery import Celery
from celery.exceptions import Reject
from sqlalchemy import NullPool, create_engine, text

import receiver.celery

WITH_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ
REPAIRED = "SHOP_REPAIRED" in os.environ
VERSION = Path(receiver.__file__).parents[1].name
NOTE = "INSERT INTO runs VALUES (:name, :version)"
LARGE = "结果" * 100_000

app = Celery("shop", broker_transport="receiver.celery:Transport", backend=f"file://{os.environ['SHOP_BACKEND']}")
engine = create_engine(
    os.environ["SHOP_DSN"].replace("mysql://", "mysql+pymysql://"), isolation_level="READ COMMITTED", poolclass=NullPool
)


def note(name):
    with engine.begin() as connection:
        connection.execute(text(NOTE), {"name": name, "version": VERSION})


@app.task(name="shop.plain")
def plain(name):
    note(name)


@app.task(name="shop.large")
def large(name, content):
    assert content == LARGE
    note(name)


@app.task(name="shop.fails")
def fails(name, content):
    if not REPAIRED:
        raise LookupError("no such order")
    large(name, content)


@app.task(name="shop.crashes")
def crashes(name):
    if not REPAIRED:
        os._exit(1)
    note(name)


@app.task(name="shop.retries", bind=True)
def retries(self, name, queue):
    if not self.request.retries:
        raise self.retry(countdown=0, queue=queue)
    note(name)


@app.task(name="shop.requeues", acks_late=True)
def requeues(name):
    seen = Path(os.environ["SHOP_BACKEND"], name)
    if not seen.exists():
        seen.touch()
        raise Reject(requeue=True)
    note(name)


@app.task(name="shop.limited", rate_limit="1/h")
def limited(name):
    note(name)


@app.task(name="shop.credit", exactly_once=True, bind=True)
def credit(self, name, tx=None):
    tx.execute(NOTE, {"name": name, "version": VERSION})
    if not self.request.retries:
        raise self.retry(countdown=0)


@app.task(name="shop.refused", exactly_once=True, throws=(LookupError,))
def refused(name, tx=None):
    tx.execute(NOTE, {"name": name, "version": VERSION})
    if not REPAIRED:
        raise LookupError("no such wallet")


@receiver.celery.app_of(app).task("shop.remind")
def remind(name: str):
    note(name)


@contextmanager
def transaction():
    """Yield what a task of the App takes as its session."""
    if WITH_DJANGO:
        from django.db.transaction import atomic

        with atomic():
            yield None
    else:
        with engine.begin() as connection, receiver.celery.joining(connection):
            yield connection


def send(kind, name, queue=None):
    """Return Celery's id. A revocation commits with its task, so that the task cannot start first."""
    signature = {
        **dict.fromkeys(("plain", "revoked", "stamped"), plain.si(name)),
        "chain": plain.si(name) | plain.si(f"{name}, next").set(queue="later"),
        "large": large.si(name, LARGE),
        "distant": plain.si(name).set(eta=datetime(2100, 1, 1, tzinfo=UTC)),
        "fails": fails.si(name, LARGE),
        "crashes": crashes.si(name),
        "retries": retries.si(name, "celery"),
        "postponed": retries.si(name, "later"),
        "requeues": requeues.si(name),
        "limited": limited.si(name),
        "credit": credit.si(name),
        "refused": refused.si(name),
    }[kind]
    with transaction():
        if kind == "stamped":
            signature.stamp(order=name)
        result = signature.apply_async(**{"queue": queue} if queue else {})
        if kind == "revoked":
            result.revoke()
        if kind == "stamped":
            app.control.revoke_by_stamped_headers({"order": name})
    return result.id


def ping(worker):
    """Ask again and again, because a worker only answers what was sent after its start."""
    for _ in range(20):
        if answers := app.control.ping([worker], timeout=3):
            break
    return answers


def do(kind, name, *queue):
    if kind == "ping":
        return ping(name)
    if kind == "cancelled":
        key = name.replace(" ", "-")
        with transaction() as session:
            if WITH_DJANGO:
                remind.submit(name, key=key)
            else:
                session.execute(remind.statement(name, key=key))
            return remind.cancel(key, session)
    return send(kind, name, *queue)


if __name__ == "__main__":
    if WITH_DJANGO:
        import django

        django.setup()
    steps = [one.split(":") for one in sys.argv[1:]]
    print(json.dumps({step[1]: do(*step) for step in steps}))
