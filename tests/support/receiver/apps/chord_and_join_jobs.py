"""A Celery chord and an App's join. Each task adds a row to `steps`, so one that has run twice leaves two."""

import json

from celery import Celery, chord

from receiver.celery import app_of, on_success

TABLES = ("CREATE TABLE steps (number SERIAL, name VARCHAR(32) NOT NULL, word VARCHAR(64) NOT NULL)",)
PARTS = ["a", "b", "c"]
TOTAL = json.dumps(PARTS)

celery = Celery(
    "chord_and_join",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)
celery.conf.worker_concurrency = 4
app = app_of(celery)


def _note(tx, name, word):
    tx.execute("INSERT INTO steps (name, word) VALUES (:name, :word)", {"name": name, "word": word})
    return word


@celery.task(name="chord_and_join.once", exactly_once=True, shared=False)
def once(name, word, tx=None):
    return _note(tx, name, word)


@celery.task(name="chord_and_join.plain", shared=False)
def plain(name, word):
    return f"{name} {word}"


@on_success(plain)
def plain_done(tx, event, result):
    _note(tx, *result.split())


@celery.task(name="chord_and_join.total", exactly_once=True, shared=False)
def total(values, name, tx=None):
    return _note(tx, name, json.dumps([one.split()[-1] for one in values]))


def chord_of(name, **options):
    members = [once.si(name, "a"), plain.si(name, "b"), once.si(name, "c")]
    return chord(members, total.s(name), **options)


@celery.task(name="chord_and_join.fan_out", exactly_once=True, shared=False)
def fan_out(name, group_id=None, tx=None):
    _note(tx, name, "first")
    chord_of(name, **({"task_id": group_id} if group_id else {})).delay()


@app.task("chord_and_join.step")
def step(words: list[str]) -> list[str]:
    return words


def join_of(name, *, keyed):
    """Return the statements for the parts, and for the task that waits for them."""
    parts = [step.statement([name, word], key=f"{name}-{word}" if keyed else None) for word in PARTS]
    return [*parts, step.statement([name, TOTAL], after=[one.key for one in parts])]


@step.on_success
def step_done(tx, event, words):
    name, word = words
    if _note(tx, name, word) == "first":
        for statement in join_of(name, keyed=False):
            tx.execute(statement)
