"""Run an application's scenarios on one system, many at once, and write what each has observed to `observed.json`.

The arguments name the scenarios. Without any, all of them run.
"""

import json
import os
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, nullcontext
from importlib import import_module

from tests.support.celery_compared import rows
from tests.support.celery_compared.catalogue import SCENARIOS, WITH_ROUGH
from tests.support.celery_compared.forked import running_fork_server
from tests.support.celery_compared.listeners import sending
from tests.support.celery_compared.notes import FOLDER
from tests.support.celery_compared.observe import left_by, rows_of, without_ids
from tests.support.celery_compared.workers import APP, WITH_DJANGO, worker

BEFORE_THE_OTHERS = {
    # Any worker's child can get the task that announces a revocation, and that would change the count.
    "max_tasks_per_child",
    # Orbit raises the priority of a task that waits, so these workers must not wait for the starts of others.
    "priorities",
    "queues_take_turns",
    # It is among the last, so `rough` would have to stay for it.
    "flow_failure_of_a_crashed_member",
    # Each step of another scenario would wait behind its hundred members.
    "huge_chord",
}


def play(name):
    sending.scenario = name
    try:
        return SCENARIOS[name]() or {}
    except Exception:  # noqa: BLE001
        return {"broke": traceback.format_exc()}


def play_all(names, queues):
    """Start a worker for each name in `queues`, and return what each scenario has seen."""
    with ThreadPoolExecutor(16) as threads, ExitStack() as workers, ExitStack() as rough:

        def start(name):
            (rough if name == "rough" else workers).enter_context(worker(name, queues[name]))

        list(threads.map(start, queues))
        seen = {name: play(name) for name in names if name in BEFORE_THE_OTHERS}
        playing = {name: threads.submit(play, name) for name in names if name not in seen}
        # Each commit wakes all workers, so one without work would still add to the cost of every task.
        wait(playing[name] for name in WITH_ROUGH & playing.keys())
        rough.close()
        return seen | {name: future.result() for name, future in playing.items()}


def observe(name, seen, written):
    return json.loads(without_ids(json.dumps(seen | left_by(name) | {"rows": rows_of(name, written)}), name))


def main():
    rows.create()
    app = import_module(APP.partition(":")[0]).app
    app.set_default()
    if WITH_DJANGO:
        import django

        django.setup()
        app.AsyncResult("creates the backend's tables before several processes try it").ready()
        chapters, queues = ["with_django"], {"main": "celery"}
    else:
        # The slowest are first.
        chapters = ["workers", "revoking", "inspecting", "routing", "tasks", "calling", "canvas", "flows"]
        queues = {"main": "celery,archive", "other": "images,videos,feeds"}
    for chapter in chapters:
        import_module(f"tests.support.celery_compared.scenarios.{chapter}")
    app.finalize()
    chosen = sys.argv[1:] or SCENARIOS
    names = [name for name in SCENARIOS if name in chosen]
    if WITH_ROUGH.intersection(names):
        queues["rough"] = "rough"
    seen = play_all(names, queues)
    # The workers have ended, so no signal and no row is still on its way.
    written = rows.written()
    observed = {name: observe(name, seen[name], written) for name in names}
    (FOLDER / "observed.json").write_text(json.dumps(observed, indent=1))


os.nice(10)  # MySQL and the node come first, because they have time limits
with nullcontext() if WITH_DJANGO else running_fork_server():
    main()
