"""The tasks of the application without Django."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
import zlib

from celery import Task, chord, current_task, group
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.control import control_command
from celery.worker.request import Request
from pydantic import BaseModel

from tests.support.celery_compared import rows
from tests.support.celery_compared.app import app
from tests.support.celery_compared.listeners import step
from tests.support.celery_compared.notes import PATIENCE_S, WORKER, first_time, note, noted, notes

# Celery sends a retry before it stores the state RETRY. An earlier one could end first, and then be overwritten.
PAUSE_S = 1
# Children share the selector of such a loop, so only a worker with one child has it.
LOOP = asyncio.new_event_loop() if WORKER == "looping" else None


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
def describe(value):
    return repr(value)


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


@task(bind=True, max_retries=2)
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


def _hold(self, value):
    step(self, "began")
    noted("may end", task_id=self.request.id)
    write("ended")
    return value


# Without the state STARTED, each other worker of Celery would store REVOKED, whenever it gets the command.
held = task(name="held", bind=True, track_started=True)(_hold)
held_late = task(name="held_late", bind=True, track_started=True, acks_late=True, reject_on_worker_lost=True)(_hold)


@task(bind=True, track_started=True)
def cleans_up(self):
    def cancel(*_):
        raise Declined("cancelled")

    before = signal.signal(signal.SIGINT, cancel)
    try:
        step(self, "began")
        time.sleep(PATIENCE_S)
    except (Declined, SoftTimeLimitExceeded) as error:
        noted("may end", task_id=self.request.id)
        write(f"cleaned up after {type(error).__name__}")
    finally:
        signal.signal(signal.SIGINT, before)


@task(bind=True)
def retries_later(self, countdown):
    write(f"run {self.request.retries}")
    raise self.retry(countdown=countdown)


@task(bind=True)
def finds_itself(self, *_, **__):
    hostname = self.request.hostname
    active = app.control.inspect([hostname], timeout=PATIENCE_S).active()[hostname]
    (own,) = (one for one in active if one["id"] == self.request.id)
    return {name: own[name] for name in ("name", "args", "kwargs", "hostname")} | {
        "keys": sorted(own),
        "queue": own["delivery_info"]["routing_key"],
        "own pid": own["worker_pid"] == os.getpid(),
        "began just now": abs(time.time() - own["time_start"]) < PATIENCE_S,
    }


@control_command()
def greet(state, name):
    return {"ok": f"{state.consumer.hostname} greets {name}"}


@task(bind=True)
def mails(self, *, file, retries=0):
    if self.request.retries < retries:
        raise self.retry(countdown=PAUSE_S)
    return zlib.crc32(file)


@task()
def joins(parts):
    return sum(len(part["text"]) for part in parts)


@task(rate_limit="1/s")
def each_second(number):
    note("each_second", at=time.time())


@task(rate_limit="30/m")
def every_two_seconds(number):
    return number


@task(bind=True)
def reminds(self):
    write(f"run {self.request.retries}")
    if not self.request.retries:
        raise self.retry(countdown=0)


@task(rate_limit="1/h")
def each_hour(number):
    write(number)


@task(acks_late=True)
def rejects_often(times):
    note("delivered to rejects_often")
    if len(notes(what="delivered to rejects_often")) <= times:
        raise Reject("not now", requeue=True)
    return "accepted"


@task()
def rejects_when_acknowledged(requeue):
    if not requeue or first_time("rejects_when_acknowledged"):
        raise Reject("not now", requeue=requeue)
    return "second delivery"


@task()
def uses_the_loop_of_the_import(word):
    # The thread wakes the loop through the sockets that it has got at the import.
    LOOP.run_until_complete(asyncio.to_thread(time.sleep, 0.1))
    return word


@task()
def leaves_a_program():
    note("left running", program=os.posix_spawnp("sleep", ["sleep", str(3 * PATIENCE_S)], os.environ))


@task()
def logs_much():
    log = get_task_logger(__name__)
    log.warning("rows:\n%d of them", 17)
    log.warning("from a user: \x1b[2J")
    log.warning("a dump: %s", "z" * 1_000_000)
    try:
        int("seventeen")
    except ValueError:
        log.exception("cannot count")


ODD_NAMES = ["with space", "发送.邮件", "a/b:c@d", "_private", "UPPER.case", "upper.CASE", "long." + "x" * 250]


def _own_name(self):
    return self.name


for _name in ODD_NAMES:
    task(name=_name, bind=True)(_own_name)
