"""The chapter Workers of Celery's user guide, with time limits and lost processes.

Tasks that end their process go to the queue `rough`, whose worker has nothing else to do.
"""

import os
import signal
import time

from tests.support.celery_compared import hooks, tasks
from tests.support.celery_compared.broker import ON_OUTBOX
from tests.support.celery_compared.catalogue import scenario, scenario_with_rough
from tests.support.celery_compared.listeners import OF_WORKERS
from tests.support.celery_compared.notes import FOLDER, PATIENCE_S, noted, notes
from tests.support.celery_compared.observe import outcome, ran, ready
from tests.support.celery_compared.workers import log_of, ready_or_refused, worker
from tests.support.processes.waiting import is_alive, wait_until_gone


def rough(task, *args, **options):
    return task.apply_async(args, queue="rough", **options)


@scenario
def signals_and_warm_shutdown():
    with worker("brief", "brief", worker_concurrency=1) as process:
        result = tasks.outlasts_shutdown.apply_async(queue="brief")
        noted("running at the shutdown", worker="brief")
    sent = [one for one in notes(worker="brief") if one["what"] in OF_WORKERS]
    return {
        "got": outcome(result),
        "exit code": process.returncode,
        "in the worker": [one["what"] for one in sent if one["pid"] == process.pid],
        "in its child": [one["what"] for one in sent if one["pid"] != process.pid],
    } | {f"arguments of {one['what']}": one["arguments"] for one in sent}


@scenario
def warm_shutdown_waits_for_a_long_task():
    with worker("patient", "patient", "-c", "1") as process:
        result = tasks.outlasts_shutdown.apply_async([35], queue="patient")
        noted("running at the shutdown", worker="patient")
        process.terminate()
        code = process.wait(PATIENCE_S)
    return {"got": outcome(result), "exit code": code}


@scenario
def probes_of_a_bootstep_and_of_the_heartbeat():
    with worker("probed", "probed", "-c", "1", "-l", "info"):
        ticks, beats = (noted(what, 3, worker="probed") for what in ("tick of the probe", "heartbeat_sent"))
        noted("tick of the consumer's probe", 3, worker="probed")
    said, of_consumer = ([one["said"] for one in notes(what=what)] for what in ("probe", "consumer's probe"))
    return {"ticks": len(ticks) >= 3, "beats": len(beats) >= 3, "step": said, "consumer's step": of_consumer}


@scenario
def what_hooks_find_in_the_worker():
    with worker("hooked", "hooked", "-c", "2", worker_redirect_stdouts_level="ERROR"):
        ran(tasks.logs.apply_async(queue="of-this-host"))
        noted("hook", 2, name="child")
    return {name: sorted(one["found"] for one in notes(what="hook", name=name)) for name in hooks.NAMES}


@scenario
def pickled_value_for_the_next_step():
    steps = tasks.echo.s({7: (1, 2)}).set(serializer="pickle") | tasks.describe.s().set(serializer="pickle")
    return {"got": outcome(steps())}


@scenario
def max_tasks_per_child():
    with worker("recycled", "recycled", worker_concurrency=1, worker_max_tasks_per_child=2):
        for number in range(5):
            ran(tasks.process.apply_async([number], queue="recycled"))
    pids = [one["pid"] for one in notes(what="process", worker="recycled")]
    of_first = [one["what"] for one in notes(pid=pids[0]) if one["what"] in OF_WORKERS]
    return {"processes": [list(dict.fromkeys(pids)).index(pid) for pid in pids], "signals of the first": of_first}


@scenario
def pool_of_threads():
    with worker("threads", "threads", worker_pool="threads", worker_concurrency=3) as process:
        sent = [tasks.meets.apply_async(["met in threads", 3], queue="threads", argsrepr=f"({n})") for n in range(3)]
        ran(tasks.process.apply_async([0], queue="threads"))
        met = [outcome(result) for result in sent]
    (one,) = notes(what="process", worker="threads")
    return {"met": met, "in the worker's process": one["pid"] == process.pid}


@scenario
def refused_content_and_limits_in_the_settings():
    with worker("strict", "strict", worker_concurrency=1, accept_content=["json"], task_soft_time_limit=2):
        refused = tasks.add.apply_async((1, 1), queue="strict", serializer="pickle")
        if ON_OUTBOX:  # the next task could overtake it. With Redis, it never ends
            ready(refused)
        return {"limited": outcome(tasks.sleeps.apply_async(queue="strict"))}


@scenario
def task_runs_in_the_main_thread_of_a_child():
    ran(tasks.process.delay("main"))
    (one,) = notes(what="process", number="main")
    initialized = bool(notes(what="worker_process_init", pid=one["pid"]))
    return {"main thread": one["main_thread"], "after worker_process_init": initialized}


@scenario_with_rough
def soft_time_limit_caught():
    return {"got": outcome(rough(tasks.slow, True))}


@scenario_with_rough
def soft_time_limit_not_caught():
    return {"got": outcome(rough(tasks.slow, False))}


@scenario_with_rough
def soft_time_limit_of_a_call():
    return {"got": outcome(rough(tasks.sleeps, True, soft_time_limit=2))}


@scenario_with_rough
def hard_time_limit():
    result = rough(tasks.sleeps, time_limit=2, link_error=tasks.errback.s())
    return {"got": outcome(result)}


@scenario_with_rough
def hard_time_limit_and_finally():
    return {"got": outcome(rough(tasks.sleeps, True, time_limit=2))}


@scenario_with_rough
def hard_time_limit_after_the_soft_one():
    return {"got": outcome(rough(tasks.stubborn))}


@scenario_with_rough
def hard_time_limit_with_blocked_signals():
    return {"got": outcome(rough(tasks.deaf))}


@scenario_with_rough
def hard_time_limit_and_own_request_class():
    result = rough(tasks.watched, 60, time_limit=2)
    (timeout,) = noted("Request", task_id=result.id, said="on_timeout soft=False timeout=2")
    return {"got": outcome(result), "Request": timeout["said"]}


@scenario_with_rough
def crash():
    return {"got": outcome(rough(tasks.crashes, "early", link_error=tasks.errback.s()))}


@scenario_with_rough
def crash_with_acks_late():
    return {"got": outcome(rough(tasks.crashes_late, "late"))}


@scenario_with_rough
def crash_with_reject_on_worker_lost():
    return {"got": outcome(rough(tasks.crashes_requeued, "requeued"))}


@scenario_with_rough
def system_exit():
    return {"got": outcome(rough(tasks.exits))}


@scenario_with_rough
def crash_with_retry_on_worker_lost():
    return {"got": outcome(rough(tasks.crashes_retried, "retried"))}


@scenario_with_rough
def soft_time_limit_and_own_request_class():
    result = rough(tasks.watched, 60, soft_time_limit=2)
    noted("Request", task_id=result.id, said="on_failure SoftTimeLimitExceeded")
    return {"got": outcome(result), "Request": [one["said"] for one in notes(what="Request", task_id=result.id)]}


@scenario
def event_loop_and_program_in_a_task():
    return {"got": outcome(tasks.uses_a_loop_and_a_program.delay())}


@scenario
def solo_pool():
    with worker("solo", "solo", worker_pool="solo") as process:
        ran(tasks.process.apply_async([0], queue="solo"))
    (one,) = notes(what="process", worker="solo")
    return {"in the worker's process": one["pid"] == process.pid, "main thread": one["main_thread"]}


@scenario
def options_of_celery_worker():
    with ready_or_refused("w1", "-Q", "mail", "-c", "4", "-l", "info", "-n", "w1", worker_concurrency=1):
        sent = [tasks.meets.apply_async(["met in w1", 4], queue="mail", argsrepr=f"({n})") for n in range(4)]
        met = [outcome(result) for result in sent]
    log = log_of("w1")
    return {
        "met": met,
        "hostname": sent[0].worker,
        "logs a success": f"meets[{sent[0].id}] succeeded" in log,
        "warns of the unknown queue": "queues without a route" in log,
    }


@scenario
def option_for_beat():
    settings = {"beat_schedule": {}, "beat_schedule_filename": str(FOLDER / "empty-schedule")}
    with ready_or_refused("beating", "-Q", "beating", "-c", "1", "-B", **settings) as process:
        return {"exit code": process.poll()}


@scenario
def time_limit_as_text():
    with worker("textual", "textual", "-c", "1", task_time_limit="300"):
        return {"got": outcome(tasks.add.apply_async((1, 1), queue="textual"))}


@scenario
def rate_limit_is_never_exceeded():
    sent_at = time.time()
    for result in [tasks.each_second.apply_async([number], queue="feeds") for number in range(8)]:
        outcome(result)
    # A task that starts late is close to the next one, so each is measured from the beginning.
    starts = sorted(one["at"] - sent_at for one in notes(what="each_second"))
    return {"ran": len(starts) >= 8, "too early": [start for turn, start in enumerate(starts[:8]) if start < turn]}


@scenario
def rate_limit_holds_no_slot():
    with worker("limited", "limited", "-c", "1", worker_prefetch_multiplier=4):
        outcome(tasks.each_hour.apply_async([1], queue="limited"))
        second = tasks.each_hour.apply_async([2], queue="limited")
        others = [outcome(tasks.echo.apply_async([number], queue="limited")) for number in range(2)]
    return {"others": others, "second": second.state}


@scenario
def event_loop_made_at_import():
    with worker("looping", "looping", "-c", "1", worker_max_tasks_per_child=2):
        task = tasks.uses_the_loop_of_the_import
        return {"got": [outcome(task.apply_async([word], queue="looping")) for word in ("first", "again", "recycled")]}


@scenario
def program_outlasts_the_recycling():
    with worker("leaving", "leaving", "-c", "1", worker_max_tasks_per_child=1):
        ran(tasks.leaves_a_program.apply_async(queue="leaving"))
        (left,) = notes(what="left running")
        wait_until_gone(left["pid"])
        later = outcome(tasks.where.apply_async(queue="leaving"))
        if alive := is_alive(left["program"]):
            os.kill(left["program"], signal.SIGKILL)
    return {"alive": alive, "later one": later}


@scenario
def logs_are_whole():
    with worker("logging", "logging", "-c", "1"):
        result = ran(tasks.logs_much.apply_async(queue="logging"))
    log = log_of("logging")
    return {
        "second line": "17 of them" in log,
        "error's message": "invalid literal for int()" in log,
        "traceback": "in logs_much" in log,
        "with the id": [result.id in line for line in log.splitlines() if "rows:" in line or "cannot count" in line],
        "raw control code": "\x1b[2J" in log,
        "bounded": "a dump: zzz" in log and len(log) < 1_000_000,
    }
