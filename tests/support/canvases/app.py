"""The tasks that act out a plan, and the signature for a plan. `canvas` tells the canvases of one worker apart."""

from contextlib import suppress
from datetime import UTC, datetime

import msgspec
from celery import Celery, Task, chain, chord, group, signals
from celery.app.task import Context
from celery.exceptions import Ignore
from django.db import connection
from kombu.utils import json

from tests.support.canvases.plans import HOOKS, Plan
from tests.support.celery_compared.notes import note

app = Celery("canvases")
app.config_from_object("django.conf:settings", namespace="CELERY")

_LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC).isoformat()
_SAVED_OF_REQUEST = ("id", "task", "root_id", "group", "group_index", "chord", "chain", "errbacks", "delivery_info")


class Declined(Exception):
    pass


def id_of(plan, canvas):
    return f"id-{canvas}-{plan.name}"


def signature_of(plan, canvas):
    parts = [signature_of(part, canvas) for part in plan.parts]
    if plan.kind == "chain":
        signature = chain(*parts)
    elif plan.kind == "group":
        signature = group(parts)
    elif plan.kind == "chord":
        signature = chord(parts[:-1], parts[-1])
    else:
        signature = _task_signature(plan, canvas)
    for link in plan.links:
        signature.link(signature_of(link, canvas))
    for errback in plan.errbacks:
        signature.link_error(signature_of(errback, canvas))
    return signature


def _task_signature(plan, canvas):
    name = ("hooked" if plan.has(*HOOKS) else plan.kind) + ("_once" if plan.has("once") else "")
    own = msgspec.structs.replace(plan, links=(), errbacks=())
    signature = app.tasks[name].s(plan=msgspec.to_builtins(own), canvas=canvas).set(immutable=plan.has("immutable"))
    # Most tasks get no id here, because the ids that Celery and the transport choose are a part of what is tested.
    if plan.has("named", "revoked"):
        signature.set(task_id=id_of(plan, canvas))
    if plan.has("expired"):
        signature.set(expires=_LONG_AGO)
    if plan.has("unstored"):
        signature.set(ignore_result=True)
    return signature


def record(canvas, name, args, task_id=None):
    note(canvas, name=name, args=args, task_id=task_id)


def _write_row(plan, canvas, args):
    if plan.has("once"):
        with connection.cursor() as cursor:
            row = json.dumps({"name": plan.name, "args": args})
            cursor.execute("INSERT INTO written (task_id, value) VALUES (%s, %s)", [canvas, row])


def _act(self, *args, plan, canvas):
    plan, request = msgspec.convert(plan, Plan), self.request
    record(canvas, plan.name, args, request.id)
    if plan.has("retries") and not request.retries:
        raise self.retry(countdown=0)
    if plan.has("progress"):
        self.update_state(state="PROGRESS", meta=plan.name)
    if plan.has("fails"):
        raise Declined(plan.name)
    if plan.has("adds") and request.chord:
        self.add_to_chord(added.s(canvas=canvas))
    if plan.becomes:
        with suppress(Ignore):  # raised below, so that a replacement that Celery refuses leaves no row
            self.replace(signature_of(plan.becomes[0], canvas))
    _write_row(plan, canvas, args)
    if plan.has("marks_itself"):
        self.backend.mark_as_done(request.id, plan.name, request=request)
    if plan.has("fails_itself"):
        self.backend.mark_as_failure(request.id, Declined(plan.name), request=request)
    if plan.has("done_later", "failed_later"):
        saved = {name: getattr(request, name) for name in _SAVED_OF_REQUEST}
        note("left open", name=plan.name, canvas=canvas, fails=plan.has("failed_later"), request=json.dumps(saved))
    if plan.becomes or plan.has("ignored", "marks_itself", "fails_itself", "done_later", "failed_later"):
        raise Ignore
    return plan.name


def _handle_error(request, exc, traceback, *, plan, canvas):
    plan, args = msgspec.convert(plan, Plan), [request.id, type(exc).__name__]
    record(canvas, plan.name, args)
    if plan.has("fails"):
        raise Declined(plan.name)
    _write_row(plan, canvas, args)


class Hooked(Task):
    def on_success(self, retval, task_id, args, kwargs):
        # Failing the rest of the chain would race with its next step, which is already sent.
        self._call_backend(Context(vars(self.request), chain=None), **kwargs)

    def on_failure(self, exc, task_id, args, kwargs, einfo):
        self._call_backend(Context(vars(self.request), errbacks=None), **kwargs)  # these have just been called

    def _call_backend(self, request, plan, canvas):
        plan, task_id = msgspec.convert(plan, Plan), request.id
        if plan.has("hook_reads"):
            read_state(canvas, plan.name, task_id)
        if plan.has("hook_sends"):
            read_state.delay(canvas, plan.name, task_id)
        if plan.has("hook_stores"):
            self.update_state(task_id, state="SEEN", meta=plan.name)
        if plan.has("hook_fails"):
            self.backend.mark_as_failure(task_id, Declined(plan.name), request=request)
        if plan.has("hook_succeeds"):
            self.backend.mark_as_done(task_id, "from the hook", request=request)
        if plan.has("hook_forgets"):
            self.AsyncResult(task_id).forget()


for suffix, options in {"": {}, "_once": {"exactly_once": True}}.items():
    app.task(_act, name=f"task{suffix}", bind=True, **options)
    app.task(_act, name=f"hooked{suffix}", bind=True, base=Hooked, **options)
    app.task(_handle_error, name=f"inline{suffix}", **options)


@app.task
def read_state(canvas, name, task_id):
    record(canvas, f"{name}.hook", [app.backend.get_state(task_id)])


@app.task
def added(canvas):
    """All added members have the same value, because Redis orders them by their random ids."""
    record(canvas, "added", [])
    return "added"


@signals.worker_ready.connect
def _ready(**_):
    note("worker_ready")
