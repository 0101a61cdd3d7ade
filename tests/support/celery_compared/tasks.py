"""The tasks of the application without Django."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time

from celery import Task, chord, current_task, group
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.request import Request
from pydantic import BaseModel

from tests.support.celery_compared import rows
from tests.support.celery_compared.app import app
from tests.support.celery_compared.listeners import step
from tests.support.celery_compared.notes import PATIENCE_S, WORKER, first_time, note, noted

# Celery sends a retry before it stores the state RETRY. An earlier one could end first, and then be overwritten.
PAUSE_S = 1


class Declined(Exception):
    pass


class Hooked(Task):
    def __call__(self, *args, **kwargs):
        step(self, "__call__", args)
        return super().__call__(*args, **kwargs)

    def before_start(self, task_id, args, kwargs):
        step(self, "before_start", list(args))

    def on_success(self, retval, task_id, args, kwargs):
        step(self, "on_success", retval)

    def on_retry(self, exc, task_id, args, kwargs, einfo):
        step(self, "on_retry", type(exc).__name__)

    def on_failure(self, exc, task_id, args, kwargs, einfo):
        step(self, "on_failure", type(exc).__name__, task_id=task_id)

    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        step(self, "after_return", status, task_id=task_id)


class Watching(Request):
    def on_accepted(self, pid, time_accepted):
        note("Request", task_id=self.id, said="on_accepted")
        super().on_accepted(pid, time_accepted)

    def on_timeout(self, soft, timeout):
        note("Request", task_id=self.id, said=f"on_timeout {soft=} {timeout=:g}")
        super().on_timeout(soft, timeout)

    def on_failure(self, exc_info, send_failed_event=True, return_ok=False):
        note("Request", task_id=self.id, said=f"on_failure {exc_info.type.__name__}")
        super().on_failure(exc_info, send_failed_event=send_failed_event, return_ok=return_ok)


class Watched(Task):
    Request = Watching


class Guarded(Hooked):
    def before_start(self, task_id, args, kwargs):
        raise Declined("before the start")


class Order(BaseModel):
    cents: int


def task(**options):
    """A task with the short name of its function."""
    return lambda function: app.task(**{"name": function.__name__} | options)(function)


def write(value):
    rows.write(current_task.request.id, value)


@task()
def add(x, y):
    write(f"{x} + {y}")
    return x + y


@task()
def total(numbers):
    write(f"total of {numbers}")
    return sum(numbers)


@task()
def double(x):
    return 2 * x


@task()
def times(x, y):
    return x * y


@task()
def show(*args, **kwargs):
    write(f"{args!r} {kwargs!r}")
    return f"{args!r} {kwargs!r}"


@task()
def echo(value):
    return value


@task()
def length(*, of):
    return len(of)


@task()
def repeat(text, count):
    return {"text": text * count}


@task()
def fail(*args):
    write("before the exception")
    raise Declined("no", 402)


@task(throws=(KeyError,))
def expected_failure():
    raise KeyError("known")


@task()
def unserializable():
    return threading.Lock


@task(pydantic=True)
def validated(order: Order) -> Order:
    return Order(cents=order.cents * 2)


@task()
def logs():
    get_task_logger(__name__).warning("logged by a task")
    print("printed by a task")
    return "said"


@task(bind=True)
def request(self, *_, fields):
    return {name: getattr(self.request, name, "missing") for name in fields}


@task(bind=True)
def traced(self):
    return self.request.trace


@task(bind=True)
def annotated(self):
    return self.max_retries


@task(base=Hooked, bind=True)
def hooked(self, outcome):
    if outcome == "retry" and not self.request.retries:
        raise self.retry(exc=Declined("later"), countdown=PAUSE_S)
    if outcome == "fail":
        raise Declined("no")
    return outcome


@task(base=Guarded)
def guarded():
    write("ran")


@task(base=Watched)
def watched(seconds=0):
    time.sleep(seconds)
    raise Declined("no")


@task(bind=True)
def retries(self, until, **how):
    write(f"run {self.request.retries}")
    if self.request.retries < until:
        exc = Declined("still down") if how.pop("with_exception", False) else None
        raise self.retry(exc=exc, countdown=PAUSE_S, **how)
    return self.request.retries


@task(bind=True)
def counts_down(self, left, word="first"):
    write(f"{left} {word}")
    if left:
        raise self.retry(args=[left - 1], kwargs={"word": "again"}, countdown=PAUSE_S)
    return word


@task(bind=True)
def retry_keeps(self, move_to=None):
    write(f"{WORKER} {self.request.headers['tenant']} {self.request.delivery_info['priority']}")
    if not self.request.retries:
        note("retrying", task_id=self.request.id, at=time.time())
        raise self.retry(countdown=2, **({"queue": move_to} if move_to else {}))
    return {"waited": time.time() - noted("retrying", task_id=self.request.id)[0]["at"] >= 2}


@task(
    bind=True,
    autoretry_for=(OSError,),
    dont_autoretry_for=(PermissionError,),
    max_retries=2,
    retry_backoff=PAUSE_S,
    retry_jitter=False,
)
def autoretries(self, errors):
    write(f"run {self.request.retries}")
    if errors == "forbidden":
        raise PermissionError("never")
    if self.request.retries < errors:
        raise ConnectionError("down")
    return self.request.retries


@task(bind=True, base=Hooked)
def ignores(self):
    self.update_state(state="HANDED_OVER", meta={"to": "somebody"})
    raise Ignore


@task(base=Hooked, acks_late=True)
def rejects(requeue):
    write("ran")
    if first_time(f"rejects-{requeue}"):
        raise Reject("not now", requeue=requeue)
    return "second delivery"


@task(bind=True)
def replaces(self, x, by):
    others = {
        "task": add.s(x, 1),
        "chain": add.s(x, 2) | double.s(),
        "chord": chord([add.s(x, 3), add.s(x, 4)], total.s()),
    }
    return self.replace(others[by])


@task(bind=True, track_started=True)
def progresses(self):
    step(self, "began")
    noted("seen started")
    self.update_state(state="PROGRESS", meta={"done": 1, "of": 2})
    step(self, "progressed")
    noted("seen progress")
    return "done"


@task(bind=True)
def not_before(self):
    return time.time() >= self.request.headers["moment"]


@task(ignore_result=True)
def quiet(fails=False):
    write("ran")
    if fails:
        raise Declined("no")
    return "not stored"


@task(ignore_result=True, store_errors_even_if_ignored=True)
def quiet_but_errors():
    raise Declined("no")


@task()
def errback(request, exc, traceback):
    rows.write(request.id, f"errback of {request.task}: {type(exc).__name__}")
    note("errback", task_id=request.id)


@task()
def spawns():
    return request.delay(fields=["parent_id", "root_id"]).id


@task()
def spawns_and_fails():
    add.delay(1, 1)
    raise Declined("after sending")


@task()
def spawns_group():
    group(add.s(n, n) for n in range(2))()


@task()
def waits_for_another(allowed):
    # Another worker runs it, so that it cannot wait for this one's place.
    sent = add.apply_async((1, 2), queue="feeds")
    return sent.get(timeout=PATIENCE_S, disable_sync_subtasks=not allowed)


@task()
def where(what=None):
    write(WORKER)
    return WORKER


@task(name="feeds.fetch")
def fetch():
    return WORKER


@task(queue="videos")
def encode():
    return WORKER


@task()
def tick(word):
    note("tick", word=word)


@task(base=Hooked, soft_time_limit=2)
def slow(catches):
    try:
        time.sleep(PATIENCE_S)
    except SoftTimeLimitExceeded:
        if not catches:
            raise
        return "cleaned up"
    return "no limit"


@task(base=Hooked)
def sleeps(finally_writes=False):
    try:
        time.sleep(PATIENCE_S)
    finally:
        if finally_writes:
            write("finally")


@task(base=Hooked, soft_time_limit=2, time_limit=5)
def stubborn():
    try:
        time.sleep(PATIENCE_S)
    except SoftTimeLimitExceeded:
        step(stubborn, "soft limit")
        time.sleep(PATIENCE_S)


@task(base=Hooked, time_limit=2)
def deaf():
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    time.sleep(PATIENCE_S)


def _crash_once(name):
    write("ran")
    if first_time(name):
        os.kill(os.getpid(), signal.SIGKILL)
    return "second delivery"


crashes = task(name="crashes", base=Hooked)(_crash_once)
crashes_late = task(name="crashes_late", base=Hooked, acks_late=True)(_crash_once)
crashes_requeued = task(name="crashes_requeued", base=Hooked, acks_late=True, reject_on_worker_lost=True)(_crash_once)


crashes_retried = task(name="crashes_retried", base=Hooked, retry_on_worker_lost=True, default_retry_delay=PAUSE_S)(
    _crash_once
)


@task()
def uses_a_loop_and_a_program():
    return [asyncio.run(asyncio.sleep(0, "a loop")), subprocess.check_output(["echo", "a program"], text=True)]


@task(base=Hooked)
def exits():
    sys.exit(3)


@task(acks_late=True)
def fails_late():
    write("ran")
    raise Declined("no")


@task()
def process(number):
    note("process", number=number, main_thread=threading.current_thread() is threading.main_thread())


@task()
def meets(name, count):
    note(name)
    return len(noted(name, count))


@task()
def outlasts_shutdown(by_s=0):
    note("running at the shutdown")
    noted("worker_shutting_down", worker=WORKER)
    time.sleep(by_s)
    write("finished")
    return "finished"


ODD_NAMES = ["with space", "发送.邮件", "a/b:c@d", "_private", "UPPER.case", "upper.CASE", "long." + "x" * 250]


def _own_name(self):
    return self.name


for _name in ODD_NAMES:
    task(name=_name, bind=True)(_own_name)
