"""The application of a run with flows. Each call notes what it has got and seen, and each end writes one row."""

import json
import os
import time
from contextvars import Context
from functools import cache
from uuid import uuid4

from celery import Celery, chain, chord
from sqlalchemy import create_engine, text
from sqlalchemy.exc import DBAPIError

from orbit.sdk import WorkerFailure
from receiver.celery import app_of, joining, on_success
from tests.support.chaos.flows.plans import Chain, Chord, Kind, Quirk, flow_of, step_of

URL_VARIABLE = "CHAOS_DATABASE_URL"
"""The database, without a proxy."""
_CALLS = "(id CHAR(32) PRIMARY KEY, step VARCHAR(32) NOT NULL, given JSON, seen JSON, KEY (step))"
TABLES = (
    "CREATE TABLE placed (step VARCHAR(32) PRIMARY KEY)",
    "CREATE TABLE repaired (step VARCHAR(32) PRIMARY KEY)",
    f"CREATE TABLE calls {_CALLS}",
    f"CREATE TABLE bodies {_CALLS}",
    # Without a unique key, so that MySQL does not hide a second row. A failure has no value.
    "CREATE TABLE ends (id SERIAL, step VARCHAR(32) NOT NULL, value VARCHAR(32), KEY (step))",
)
_SEEN = "SELECT step, value FROM ends WHERE step LIKE :steps"
_CALL = "INSERT IGNORE INTO {} VALUES (:id, :step, :given, :seen)"
_END = "INSERT INTO ends (step, value) VALUES (:step, :value)"
_WORKER = os.getpid()  # a child process inherits it

celery = Celery(
    "chaos",
    broker_transport="receiver.celery:Transport",
    result_backend="receiver.celery:Backend",
    set_as_current=False,
)
celery.conf.worker_concurrency = 6
app = app_of(celery)


class Broken(Exception):
    """A planned failure."""


@cache
def _engine_of(_process):
    """A child process must not use the connections of its parent."""
    return create_engine(os.environ[URL_VARIABLE], isolation_level="AUTOCOMMIT", pool_reset_on_return=None)


def _sql(statement, **values):
    """Commit a statement at once, however long MySQL is away."""
    while True:
        try:
            with _engine_of(os.getpid()).connect() as connection:
                result = connection.execute(text(statement), values)
                return result.all() if result.returns_rows else []
        except DBAPIError:
            time.sleep(0.5)


def _call_of(name, given, ends):
    seen = [list(row) for row in ends]
    return {"id": uuid4().hex, "step": name, "given": json.dumps(given), "seen": json.dumps(seen)}


def _work(name, given=()):
    """Be a step without `exactly_once`. Raises Broken."""
    _sql(_CALL.format("calls"), **_call_of(name, given, _sql(_SEEN, steps=f"{flow_of(name).name}.%")))
    match step_of(name).quirk:
        case Quirk.IS_SLOW:
            time.sleep(1.0)
        case Quirk.CRASHES if os.getpid() != _WORKER and len(_sql("SELECT 1 FROM calls WHERE step = :s", s=name)) == 1:
            os._exit(1)
        case Quirk.FAILS if not _is_repaired(name):
            raise Broken(name)
        case Quirk.IS_DOOMED:
            raise Broken(name)
    return name


def _body(tx, name, given=()):
    """Be a step with `exactly_once`. Raises Broken."""
    tx.execute(_CALL.format("bodies"), _call_of(name, given, tx.fetch(_SEEN, {"steps": f"{flow_of(name).name}.%"})))
    _succeeded(tx, name, name)
    match step_of(name).quirk:
        case Quirk.IS_SLOW:
            time.sleep(1.0)
        case Quirk.CRASHES if os.getpid() != _WORKER and _repairs_itself(name):
            os._exit(1)
        case Quirk.FAILS if not _is_repaired(name):
            raise Broken(name)
        case Quirk.IS_DOOMED:
            raise Broken(name)
    return name


def _is_repaired(name):
    return bool(_sql("SELECT 1 FROM repaired WHERE step = :step", step=name))


def _repairs_itself(name):
    """Return True for a step's first call. A rollback does not take that back."""
    is_first = not _is_repaired(name)
    # In an empty context, because the task would refuse this write through another connection.
    Context().run(_sql, "INSERT IGNORE INTO repaired VALUES (:step)", step=name)
    return is_first


def _succeeded(tx, name, value):
    tx.execute(_END, {"step": name, "value": value})
    for step in flow_of(name).steps.values():
        # A separate Orbit also delivers the results of a flow that a restore has removed. Its keys would be refused.
        if step.sent_by == name and tx.fetch("SELECT 1 FROM placed WHERE step = :step", {"step": name}):
            tx.execute(_statement_of(step))


def _retry_once(task, name):
    if step_of(name).quirk is Quirk.RETRIES and not task.request.retries:
        raise task.retry(countdown=0)


def _celery_step(self, *given, name):
    _retry_once(self, name)
    return _work(name, given)


def _celery_body(self, *given, name, tx=None):
    _retry_once(self, name)
    return _body(tx, name, given)


def _celery_task(name, function, **options):
    return celery.task(name=f"step.{name}", bind=True, shared=False, throws=(Broken,), **options)(function)


_CELERY_TASKS = {
    Kind.PLAIN: _celery_task("plain", _celery_step),
    Kind.REPEATABLE: _celery_task("late", _celery_step, acks_late=True),
    Kind.EXACTLY_ONCE: _celery_task("once", _celery_body, exactly_once=True),
}


@on_success(_CELERY_TASKS[Kind.PLAIN])
@on_success(_CELERY_TASKS[Kind.REPEATABLE])
def _celery_step_succeeded(tx, event, value):
    _succeeded(tx, event.labels["id"], value)


def _graph_step(name: str, context) -> str:
    if step_of(name).quirk is Quirk.RETRIES and context.attempt_number == 1:
        raise WorkerFailure("NOT_YET", retryable=True)
    try:
        return _work(name)
    except Broken:
        raise WorkerFailure("BROKEN") from None


def _graph_body(tx, name: str) -> None:
    if step_of(name).quirk is Quirk.RETRIES and _repairs_itself(name):
        raise WorkerFailure("NOT_YET", retryable=True)
    try:
        _body(tx, name)
    except Broken:
        raise WorkerFailure("BROKEN") from None


_GRAPH_TASKS = {
    Kind.PLAIN: app.task("node.plain", max_attempts=10)(_graph_step),
    Kind.REPEATABLE: app.task("node.idempotent", max_attempts=10, idempotent=True)(_graph_step),
    Kind.EXACTLY_ONCE: app.task("node.once", max_attempts=100, exactly_once=True)(_graph_body),
}


@_GRAPH_TASKS[Kind.PLAIN].on_success
@_GRAPH_TASKS[Kind.REPEATABLE].on_success
def _graph_step_succeeded(tx, event, value):
    _succeeded(tx, event.key, value)


@_GRAPH_TASKS[Kind.PLAIN].on_failure
@_GRAPH_TASKS[Kind.REPEATABLE].on_failure
@_GRAPH_TASKS[Kind.EXACTLY_ONCE].on_failure
def _graph_step_failed(tx, event):
    tx.execute(_END, {"step": event.key, "value": None})


def _statement_of(step):
    return _GRAPH_TASKS[step.kind].statement(step.name, key=step.name, after=step.needs, after_any_end=step.any_end)


def _signature_of(canvas):
    match canvas:
        case Chain(parts):
            return chain(*map(_signature_of, parts), app=celery)
        case Chord(members, callback):
            return chord([_signature_of(one) for one in members], _signature_of(callback), app=celery)
    return _CELERY_TASKS[canvas.kind].s(name=canvas.name).set(task_id=canvas.name)


def place(connection, steps):
    """Send one of a flow's `transactions`, without its COMMIT."""
    connection.execute(text("INSERT INTO placed VALUES (:step)"), [{"step": one.name} for one in steps])
    if (canvas := flow_of(steps[0].name).canvas) is not None:
        with joining(connection):
            _signature_of(canvas).apply_async()
    else:
        for step in steps:
            connection.execute(_statement_of(step))
