"""What applications read in their hooks into a worker. Only the worker `hooked` notes it."""

import logging
import multiprocessing
import os

from celery import current_task, signals
from celery.utils.log import current_process_index

from tests.support.celery_compared.notes import WORKER, note

NAMES = ("options", "format", "child", "ready", "printed")


def _note(name, *found):
    note("hook", name=name, found=" ".join(map(str, found)))


class JobLog(logging.Handler):
    def emit(self, record):
        if current_task:
            _note("printed", current_task.request.id, record.levelname, record.getMessage())


def _began(sender, options, **_):
    _note("options", sender, options["queues"], options["concurrency"], options["logfile"])


def _task_logger(**given):
    _note("format", given["logger"].name, given["format"])


def _set_up(instance, **_):
    logging.getLogger("celery.redirected").addHandler(JobLog())
    instance.app.amqp.queues.select_add("of-this-host")


def _in_child(sender, **_):
    _note("child", current_process_index(), multiprocessing.current_process().name, sender)


def _ready(sender, **_):
    queues = sorted(queue.name for queue in sender.task_consumer.queues)
    selected = sorted(sender.app.amqp.queues.consume_from)
    _note("ready", sender.hostname, sender.pid == os.getpid(), sender.controller.concurrency, queues, selected)


if WORKER == "hooked":
    signals.celeryd_init.connect(_began)
    signals.after_setup_task_logger.connect(_task_logger)
    signals.celeryd_after_setup.connect(_set_up)
    signals.worker_process_init.connect(_in_child)
    signals.worker_ready.connect(_ready)
