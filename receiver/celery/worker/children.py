"""Make a child process of `receiver work` look to the application like one of Celery's prefork pool.

Celery's `process_initializer` cannot be called for this, because it resets the signal handlers that enforce our time
limits.
"""

from __future__ import annotations

import multiprocessing
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import billiard
from celery import platforms, signals
from celery.result import denied_join_result


@contextmanager
def as_pool_process(celery: Any, hostname: str, slot: int) -> Iterator[None]:
    """Name this process, and send `worker_process_init` before the block and `worker_process_shutdown` after it.

    `slot` is the child's index in the pool. A child that replaces another has the same one.
    """
    # Applications read the index, identity or name of the pool's process to choose a port, a device or a log file. They
    # may ask billiard (Celery's fork of multiprocessing) or multiprocessing itself. Unlike Celery's processes, this one
    # is no daemon, so that a task can start child processes.
    for process in (billiard.current_process(), multiprocessing.current_process()):
        vars(process).update(index=slot, _identity=(slot + 1,))
        process.name = f"ForkPoolWorker-{slot + 1}"
    platforms.set_mp_process_title("celeryd", hostname=hostname)
    celery.loader.init_worker_process()
    signals.worker_process_init.send(sender=hostname)
    # As in Celery's pool, `result.get()` inside a task raises an error, because it could deadlock the pool.
    with denied_join_result():
        yield
    signals.worker_process_shutdown.send(sender=hostname, pid=os.getpid(), exitcode=0)
