"""One system's sender, with its worker. For each line of plans on stdin, it prints a line with the facts of each."""

import itertools
import sys
import traceback
from collections import defaultdict

import django
import msgspec
from celery.app.task import Context
from kombu.utils import json

from tests.support.canvases import idle
from tests.support.canvases.app import Declined, app, id_of, record, signature_of
from tests.support.canvases.observing import facts_of
from tests.support.canvases.plans import Plan
from tests.support.celery_compared import rows
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.notes import noted, notes
from tests.support.celery_compared.workers import program, wait_for_broadcasts

_OUR_WORKER = ("django", "receiver", "work")
_CELERY_WORKER = (
    *("celery", "-A", f"{idle.__name__}:app", "worker", "-n", f"{idle.WORKER_NAME}@compared"),
    *("--without-mingle", "--without-gossip", "--without-heartbeat"),
)


def play(plans):
    """Run these plans at once, which are given by the names of their canvases."""
    revoked = [id_of(inner, canvas) for canvas, plan in plans.items() for inner in plan.walk() if inner.has("revoked")]
    if revoked:
        app.control.revoke(revoked)
        idle.wait_until_idle()
    with idle.celery_paused():
        results = {canvas: _send(plan, canvas) for canvas, plan in plans.items()}
    idle.wait_until_idle()
    _end_open_tasks(plans)
    written = defaultdict(list)
    for canvas, row in rows.written():
        written[canvas].append(json.loads(row))
    return [facts_of(canvas, result, written[canvas]) for canvas, result in results.items()]


def _send(plan, canvas):
    try:
        return signature_of(plan, canvas).delay()
    except Exception as error:  # noqa: BLE001 - Celery refuses some canvases, and must do so on both systems
        traceback.print_exc()
        return error


def _end_open_tasks(canvases):
    """End the tasks that have left that to others, as a view does when a payment provider calls back."""
    ended = set()
    while True:
        saved = [note for note in notes(what="left open") if note["canvas"] in canvases]
        by_task = {(note["name"], json.loads(note["request"])["id"]): note for note in saved}
        if not (still_open := sorted(by_task.keys() - ended)):
            return
        with idle.celery_paused():
            for key in still_open:
                _end(by_task[key])
        ended.update(still_open)
        idle.wait_until_idle()


def _end(saved):
    request = Context(json.loads(saved["request"]))
    try:
        if saved["fails"]:
            app.backend.mark_as_failure(request.id, Declined(saved["name"]), request=request)
        else:
            app.backend.mark_as_done(request.id, saved["name"], request=request)
    except Exception as error:  # noqa: BLE001 - as in `_send`, for the errbacks
        traceback.print_exc()
        record(saved["canvas"], f"{saved['name']}.view", [type(error).__name__])


def main():
    django.setup()
    rows.create()
    canvases = (f"c{number}" for number in itertools.count())
    with program(idle.WORKER_NAME, "-m", *(_OUR_WORKER if ON_OUTBOX else _CELERY_WORKER)):
        noted("worker_ready")
        wait_for_broadcasts(idle.WORKER_NAME)
        for line in sys.stdin:
            plans, is_amended = msgspec.json.decode(line, type=tuple[list[Plan], bool])
            if not ON_OUTBOX:
                app.backend.set_amended(is_amended)
            facts = play({next(canvases): plan for plan in plans})
            print(msgspec.json.encode(facts).decode(), flush=True)


if __name__ == "__main__":
    main()
