"""The chapters Routing Tasks and Periodic Tasks of Celery's user guide. A task returns the name of its worker."""

import subprocess
import sys

from tests.support.celery_compared import tasks
from tests.support.celery_compared.app import MEDIA, app
from tests.support.celery_compared.catalogue import scenario
from tests.support.celery_compared.notes import FOLDER, noted
from tests.support.celery_compared.observe import outcome, ran
from tests.support.celery_compared.workers import APP, program, worker


@scenario
def priorities():
    sent = [tasks.process.apply_async([one], queue="ranked", priority=one) for one in (3, 9, 0, 6)]
    outcome(tasks.echo.delay("has passed the broker after them"))
    with worker("ranked", "ranked", worker_concurrency=1):
        for result in sent:
            ran(result)
    return {"order": [one["number"] for one in noted("process", worker="ranked")]}


@scenario
def queues_take_turns():
    """Imports have numbers from 100, and mails from 200. Which queue begins may differ.

    So may the order of the imports, because the relays of several workers submit them at the same time.
    """
    sent = [tasks.process.apply_async([100 + one], queue="bulk") for one in range(30)]
    sent += [tasks.process.apply_async([200 + one], queue="mail") for one in range(2)]
    outcome(tasks.echo.delay("has passed the broker after them"))
    with worker("turns", "bulk,mail", worker_concurrency=1):
        for result in sent:
            ran(result)
    order = [one["number"] for one in noted("process", worker="turns")]
    return {"mails among the first four": sorted(number for number in order[:4] if number >= 200)}


@scenario
def priorities_between_queues():
    """Only the tens count, because two relays can swap tasks of one priority that are sent at nearly the same time."""
    sent = [tasks.process.apply_async([one], queue="slow", priority=6) for one in (10, 11, 12)]
    sent += [tasks.process.apply_async([one], queue="quick", priority=0) for one in (20, 21, 22)]
    outcome(tasks.echo.delay("has passed the broker after them"))
    with worker("between", "slow,quick", worker_concurrency=1):
        for result in sent:
            ran(result)
    return {"order": [one["number"] // 10 for one in noted("process", worker="between")]}


@scenario
def beat():
    with program("beat", "-m", "celery", "-A", APP, "beat", "--schedule", FOLDER / "schedule"):
        return {"ticks": [[one["word"], one["worker"]] for one in noted("tick", 3)[:3]]}


@scenario
def queue_of_a_call():
    return {"default": outcome(tasks.where.delay(1)), "named": outcome(tasks.where.apply_async([2], queue="feeds"))}


@scenario
def queue_of_a_task():
    return {"got": outcome(tasks.encode.delay())}


@scenario
def route_by_pattern():
    return {"got": outcome(tasks.fetch.delay())}


@scenario
def route_by_function():
    return {"got": outcome(tasks.where.delay("a picture"))}


@scenario
def chain_across_workers():
    return {"got": outcome((tasks.where.s().set(queue="feeds") | tasks.where.s())())}


@scenario
def queue_without_a_worker():
    tasks.where.apply_async(queue="nobody's")
    return {"later one": outcome(tasks.echo.delay("later"))}


@scenario
def topic_exchange():
    # On Redis, a sender knows that an exchange has topics only after it has declared it.
    options = {"exchange": "media", "routing_key": "image.png.small", "declare": [MEDIA]}
    got = outcome(tasks.request.apply_async(kwargs={"fields": ["delivery_info"]}, **options))["delivery_info"]
    return {"worker": outcome(tasks.where.apply_async(**options)), "route": [got["exchange"], got["routing_key"]]}


@scenario
def topic_that_matches_two_queues():
    result = ran(tasks.add.apply_async((1, 1), exchange="media", routing_key="video.raw", declare=[MEDIA]), 2)
    return {"got": outcome(result)}


@scenario
def unknown_task():
    app.send_task("nobody.knows.it")
    return {"later one": outcome(tasks.echo.delay("later"))}


@scenario
def sender_without_the_tasks_and_routes():
    def call(queue):
        command = [sys.executable, "-m", "celery", "-A", "tests.support.celery_compared.stranger", "call", "encode"]
        return app.AsyncResult(subprocess.check_output([*command, "--queue", queue], text=True).strip())

    return {queue: outcome(call(queue)) for queue in ("feeds", "celery")}
