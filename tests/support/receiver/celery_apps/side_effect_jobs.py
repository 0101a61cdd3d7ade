"""A Celery app whose tasks log, use an event loop that was made at import, and leave subprocesses running."""

import asyncio
import logging
import logging.config
import os
import subprocess
import time

from celery import Celery
from celery.utils.log import get_task_logger

app = Celery("habits", set_as_current=False, broker_transport="receiver.celery:Transport")
log = get_task_logger(__name__)

if "HABITS_WORKER" in os.environ:
    LOOP = asyncio.new_event_loop()
    asyncio.set_event_loop(LOOP)
if "HABITS_LOGGING" in os.environ:  # what Django does with its LOGGING
    logging.config.dictConfig(
        {
            "version": 1,
            "disable_existing_loggers": False,
            "formatters": {"own": {"format": "own {message}", "style": "{"}},
            "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "own"}},
            "root": {"handlers": ["console"]},
        }
    )


@app.task(name="habits.报告", shared=False)
def report():
    log.warning("rows:\n17 in all")
    raise LookupError("no such\x1b wallet")


@app.task(name="habits.body", exactly_once=True, shared=False)
def body():
    log.warning("body:\n18")


@app.task(name="habits.crash", shared=False)
def crash():
    os._exit(3)


@app.task(name="habits.uses_loops", shared=False)
def uses_loops():
    for loop in (LOOP, asyncio.get_event_loop()):
        loop.run_until_complete(loop.run_in_executor(None, time.sleep, 0.01))
    log.warning("the loops work")


@app.task(name="habits.starts_program", shared=False)
def starts_program(waits):
    program = subprocess.Popen(["sleep", "120"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    log.warning("started %d", program.pid)
    if waits:
        program.wait()
