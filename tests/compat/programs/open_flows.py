"""A user's Celery app with what 0.7.0 has added: our result backend, `after`, a schedule for `-B`, and encryption.

Each flow begins in the queue "first" and ends in "second", so a worker that only serves the first leaves it half run.
Each step notes the value that it got. `send BATCH KIND...` sends flows and prints their ids, and `read ID...` prints
their states and values.
"""

import json
import os
import sys
from pathlib import Path
from uuid import uuid4

from celery import Celery, chain, chord, group
from kombu import Queue
from sqlalchemy import NullPool, create_engine, text

import receiver.celery

VERSION = Path(receiver.__file__).parents[1].name
NOTE = "INSERT INTO runs VALUES (:name, :version)"
LARGE = "x" * 300_000

app = Celery("shop", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")
app.conf.task_default_queue = "first"
app.conf.task_queues = [Queue(name, routing_key=name) for name in ("first", "second")]
app.conf.beat_schedule = {
    "often": {"task": "shop.tick", "schedule": 1, "args": ["often"]},
    "daily": {"task": "shop.tick", "schedule": 86_400, "args": ["daily"]},
}
engine = create_engine(os.environ["SHOP_DSN"].replace("mysql://", "mysql+pymysql://"), poolclass=NullPool)


def note(name):
    with engine.begin() as connection:
        connection.execute(text(NOTE), {"name": name, "version": VERSION})


@app.task(name="shop.tick", encrypted=True)
def tick(entry):
    note(entry)


@app.task(name="shop.add")
def add(value, flow):
    note(f"{flow}: {value}")
    return sum(value) if isinstance(value, list) else value + 1


@app.task(name="shop.credit", exactly_once=True)
def credit(value, flow, tx=None):
    tx.execute(NOTE, {"name": f"{flow}: {value}", "version": VERSION})
    return value + 1


@app.task(name="shop.export")
def export():
    return LARGE


@app.task(name="shop.compare")
def compare(values, flow):
    note(f"{flow}: {values == [LARGE, LARGE]}")


@app.task(name="shop.fails")
def fails(flow):
    if "SHOP_REPAIRED" not in os.environ:
        raise LookupError(flow)
    return 7


@app.task(name="shop.alarm")
def alarm(flow):
    """Celery sends an errback with one parameter as a task, and calls one with more itself."""
    note(f"{flow}: alarm")


@app.task(name="shop.explain")
def explain(request, exc, traceback, flow):
    note(f"{flow}: {type(exc).__name__}")


@app.task(name="shop.retries", bind=True)
def retries(self, value):
    if not self.request.retries:
        raise self.retry(countdown=0, queue="second")
    return value


@app.task(name="shop.replaces", bind=True)
def replaces(self, replacement):
    return self.replace(app.signature(replacement))


@receiver.celery.app_of(app).task("shop.load", queue_name="first")
def load(name: str):
    note(name)


@receiver.celery.app_of(app).task("shop.report", queue_name="second")
def report(name: str):
    note(name)


def later(signature):
    return signature.set(queue="second")


def canvas(kind, flow):
    def step(*value):
        return add.s(*value, flow=flow)

    def with_errbacks(signature):
        return signature.on_error(later(alarm.si(flow))).on_error(explain.s(flow=flow))

    return {
        "chain": step(1) | later(step()) | step(),
        # From 0.8.0 on, a step is compressed if ten others follow it.
        "long chain": chain(
            step(1), later(retries.s()), step(), credit.s(flow=flow), later(step()), *(step() for _ in range(10))
        ),
        "bodies": credit.s(1, flow=flow) | later(credit.s(flow=flow)) | step(),
        "links": step(1).set(link=[later(step()).set(link=[step()]), later(add.si(10, flow))]),
        "retry": retries.s(1) | step(),
        "chord": chord([step(1), later(step(10)), credit.s(20, flow=flow)], step()),
        "sent callback": chord([step(1), step(10)], later(step())),
        "large values": chord([export.s(), later(export.s())], compare.s(flow)),
        "nested": chord([step(1) | later(step()), chord([step(10), later(step(20))], step())], step()),
        "chord in a chain": step(1) | group(step(), later(add.si(10, flow))) | step(),
        "replaced by a chain": replaces.s(step(1) | later(step())) | step(),
        "replaced by a group": replaces.s(group(step(1), later(step(10)))) | step(),
        "replaced member": chord([step(1), replaces.s(later(step(10)))], step()),
        "early failure": with_errbacks(fails.s(flow)),
        "late failure": step(1) | with_errbacks(later(fails.si(flow))),
        "failed chord": chord([fails.s(flow), later(step(1))], with_errbacks(step())),
    }[kind]


def send(kind, flow):
    if kind != "after":
        return canvas(kind, flow).delay().id
    keys = [uuid4().hex, uuid4().hex]
    with engine.begin() as connection:
        connection.execute(load.statement(f"{flow}: 1", key=keys[0]))
        connection.execute(report.statement(f"{flow}: 2", key=keys[1]))
        connection.execute(report.statement(f"{flow}: 3", after=keys))
    return None


def read(task_id):
    result = app.AsyncResult(task_id)
    return [result.state, type(result.result).__name__ if result.failed() else result.result]


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["send", batch, *kinds]:
            print(json.dumps({kind: send(kind, f"{batch}, {kind}") for kind in kinds}))
        case ["read", *ids]:
            print(json.dumps([read(task_id) for task_id in ids]))
