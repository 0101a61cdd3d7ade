"""A Celery app that hooks into its worker as Nautobot does. Each hook appends a line to the file in CELERY_HOOKED."""

import logging
import multiprocessing
import os
import sys
from ast import literal_eval
from pathlib import Path

import click
from celery import Celery, bootsteps, signals
from celery.app.log import TaskFormatter
from celery.utils.log import current_process_index

CONNECTION = "celery.worker.consumer.connection:Connection"
IS_WORKER = "CELERY_HOOKED" in os.environ

app = Celery("hooked", set_as_current=False, broker_transport="receiver.celery:Transport")
app.config_from_object(literal_eval(os.environ.get("CELERY_HOOKED_SETTINGS", "{}")), namespace="CELERY")


def journal(line):
    with Path(os.environ["CELERY_HOOKED"]).open("a") as file:
        file.write(f"{line}\n")


class Liveness(bootsteps.StartStopStep):
    requires = (CONNECTION,)

    def start(self, consumer):
        consumer.timer.call_repeatedly(0.1, journal, ("alive",), priority=10)

    def stop(self, consumer):
        journal("step stopped")

    def shutdown(self, consumer):
        journal("step shut down")


class Broken(bootsteps.StartStopStep):
    def start(self, consumer):
        raise KeyError


class AfterBroken(bootsteps.StartStopStep):
    requires = (Broken,)

    def start(self, consumer):
        journal("step started after a broken one")


class Consuming(bootsteps.ConsumerStep):
    def get_consumers(self, channel):
        return []


class JobLog(logging.Handler):
    def emit(self, record):
        journal(self.format(record))
        print("said by a handler", file=sys.stderr)


def set_up(instance, **_):
    handler = JobLog()
    handler.setFormatter(TaskFormatter("job %(task_id)s %(levelname)s %(message)s", use_color=False))
    if instance.app.conf.get("has_job_log", True):
        logging.getLogger("celery.redirected").addHandler(handler)
    instance.app.amqp.queues.select_add("of-this-host")


def began(options, **_):
    journal(f"options {options['queues']}")


def ready(sender, **_):
    journal(f"ready {sender.pid == os.getpid()} {[queue.name for queue in sender.task_consumer.queues]}")


def in_child(**_):
    journal(f"child {current_process_index(base=0)} {multiprocessing.current_process().name}")


if IS_WORKER:
    app.steps["consumer"] |= {Liveness, Broken, AfterBroken, Consuming}
    signals.celeryd_init.connect(began)
    signals.celeryd_after_setup.connect(set_up)
    signals.worker_ready.connect(ready)
    signals.worker_process_init.connect(in_child)


@app.task(name="hooked.prints", shared=False)
def prints():
    print("to stdout")
    click.echo("to stderr", err=True)
    late = logging.Logger("late")  # noqa: LOG001 - it has no parent, so that only this handler gets its record
    late.addHandler(logging.StreamHandler(sys.stdout))
    late.warning("a record")
    sys.stdout.buffer.write(b"bytes\n")


@app.task(name="hooked.body", shared=False, exactly_once=True)
def body():
    print("in a body")


@app.task(name="hooked.forks", shared=False)
def forks():
    process = multiprocessing.get_context("fork").Process(target=journal, args=("grandchild",))
    process.start()
    process.join()
