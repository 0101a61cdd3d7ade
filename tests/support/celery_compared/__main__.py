"""Run an application's scenarios on one system, many at once, and write what each has observed to `observed.json`.

The arguments name the scenarios. Without any, all of them run.
"""

import json
import os
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib import import_module

from tests.support.celery_compared import option, rows
from tests.support.celery_compared.catalogue import SCENARIOS
from tests.support.celery_compared.listeners import sending
from tests.support.celery_compared.notes import FOLDER
from tests.support.celery_compared.observe import left_by, without_ids
from tests.support.celery_compared.workers import APP, WITH_DJANGO, worker

BEFORE_THE_OTHERS = {
    # Any worker's child can get the task that announces a revocation, and that would change the count.
    "max_tasks_per_child",
    # Orbit raises the priority of a task that waits, so these workers must not wait for the starts of others.
    "priorities",
    "queues_take_turns",
    # Each step of another scenario would wait behind its hundred members.
    "huge_chord",
}


def play(name):
    sending.scenario = name
    try:
        return SCENARIOS[name]() or {}
    except Exception:  # noqa: BLE001
        return {"broke": traceback.format_exc()}


def main():
    os.nice(10)  # MySQL and the node come first, because they have time limits
    rows.create()
    app = import_module(APP.partition(":")[0]).app
    app.set_default()
    if WITH_DJANGO:
        import django
        from django.core.management import call_command

        django.setup()
        call_command("migrate", verbosity=0)
        app.AsyncResult("creates the backend's tables before several processes try it").ready()
        chapters, queues = ["with_django"], {"main": "celery"}
    else:
        # The slowest are first.
        chapters = ["workers", "revoking", "inspecting", "routing", "tasks", "calling", "canvas", "flows"]
        queues = {"main": "celery,archive", "other": "images,videos,feeds", "rough": "rough"}
    for chapter in chapters:
        import_module(f"tests.support.celery_compared.scenarios.{chapter}")
    app.finalize()
    chosen = sys.argv[1:] or SCENARIOS
    names = [name for name in SCENARIOS if name in chosen]
    with ThreadPoolExecutor(16) as threads, ExitStack() as workers:
        list(threads.map(lambda one: workers.enter_context(worker(*one)), queues.items()))
        seen = {name: play(name) for name in names if name in BEFORE_THE_OTHERS}
        others = [name for name in names if name not in seen]
        seen |= zip(others, threads.map(play, others), strict=True)
    # The workers have ended, so no signal and no row is still on its way.
    observed = {name: json.loads(without_ids(json.dumps(seen[name] | left_by(name)), name)) for name in names}
    if option.IS_ON:  # the steps of a body differ by design, and an interrupted one has them several times
        observed = {name: {what: observed[name][what] for what in (*seen[name], "rows")} for name in names}
    (FOLDER / "observed.json").write_text(json.dumps(observed, indent=1))


main()
