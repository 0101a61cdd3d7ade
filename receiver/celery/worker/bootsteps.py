"""Run an application's own Celery bootsteps in `receiver work`, and send the signal `heartbeat_sent`.

Applications use bootsteps and `heartbeat_sent` for liveness probes, for example to touch a file every few seconds.

`receiver work` replaces Celery's worker, and has only two of its built-in steps: the timer, and the consumer's
connection.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from typing import Any, Final

from celery import bootsteps, signals
from celery.utils.collections import AttributeDict
from celery.utils.imports import symbol_by_name
from celery.worker.components import Timer
from celery.worker.consumer import Connection
from celery.worker.heartbeat import Heart

from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.logs import get_logger

_log: Final = get_logger(__name__)

_AVAILABLE_TO_WORKER: Final = Timer
_AVAILABLE_TO_CONSUMER: Final = Connection
"""The one built-in step that the application's steps may require, for the worker and for the consumer. A consumer's
steps can use the timer without requiring it. They usually require the connection only to start after it."""


def can_run(step: Any, available: type) -> bool:
    """Whether a step needs, directly or through other steps, no built-in step of Celery but the `available` one."""
    step = symbol_by_name(step)
    if step.__module__.startswith("celery."):
        return step is available
    # Such a step reads messages from a broker's queue, which our transport does not offer.
    if issubclass(step, bootsteps.ConsumerStep):
        return False
    return all(can_run(required, available) for required in step.requires)


def skipped_step_names(celery: Any) -> list[str]:
    worker_steps = [step for step in celery.steps["worker"] if not can_run(step, _AVAILABLE_TO_WORKER)]
    consumer_steps = [step for step in celery.steps["consumer"] if not can_run(step, _AVAILABLE_TO_CONSUMER)]
    return sorted(symbol_by_name(step).name for step in (*worker_steps, *consumer_steps))


class _TolerantBlueprint(bootsteps.Blueprint):  # type: ignore[misc]  # - Celery ships no types
    """A blueprint that only logs the failures of its steps, because the worker's tasks need none of them."""

    order: Sequence[Any] = ()
    """Celery's `apply` fills this with all steps, and `parent.steps`, which its `stop` goes through, with those that
    are enabled and can be started.
    """

    def apply(self, parent: Any, **options: object) -> None:
        try:
            super().apply(parent, **options)
        except Exception as error:  # noqa: BLE001 - the application's steps can do anything
            _log_failure(error)
            parent.steps.clear()

    def start(self, parent: Any) -> None:
        """Start the steps, which can block. One that fails only stops those that require it, so a probe still runs."""
        failed: set[Any] = set()
        for step in self.order:
            requires_failed_step = not failed.isdisjoint(step.requires)
            if requires_failed_step or (step in parent.steps and not _try_start(step, parent)):
                failed.add(type(step))
        parent.steps[:] = [step for step in parent.steps if type(step) not in failed]
        # Celery's own `start` sets these, and its `stop` would not stop any step without them.
        self.state, self.started = bootsteps.RUN, len(parent.steps)

    def stop(self, parent: Any) -> None:
        """Stop the steps. Celery itself logs an error in a step's `stop`, but passes on one in its `close`."""
        try:
            super().stop(parent)
        except Exception as error:  # noqa: BLE001 - the application's steps can do anything
            _log_failure(error)


class Blueprint(_TolerantBlueprint):
    def __init__(self, steps: Any, **_: object) -> None:
        super().__init__([Timer, *(step for step in steps if can_run(step, _AVAILABLE_TO_WORKER))])

    def apply(self, parent: Any, **options: object) -> None:
        super().apply(parent, **options)
        if not hasattr(parent, "timer"):  # a step has failed before the timer was made
            Timer(parent).include(parent)  # this creates `parent.timer`
        parent.consumer = Consumer(parent)
        parent.consumer.blueprint.apply(parent.consumer, **options)

    def start(self, parent: Any) -> None:
        super().start(parent)
        parent.consumer.blueprint.start(parent.consumer)
        if signals.heartbeat_sent.receivers:
            Heart(parent.timer, _NullEventDispatcher()).start()

    def stop(self, parent: Any) -> None:
        consumer = parent.consumer
        consumer.blueprint.stop(consumer)
        super().stop(parent)
        consumer.blueprint.send_all(consumer, "shutdown", propagate=False)
        parent.timer.stop()


class Consumer:
    """Replaces Celery's consumer as the parent of its steps, and as `state.consumer` in remote control commands."""

    def __init__(self, worker: Any) -> None:
        self.app = worker.app
        self.controller = worker
        self.hostname = worker.hostname
        self.pid = os.getpid()
        self.timer = worker.timer
        self.task_consumer = AttributeDict(queues=[])
        self.steps: list[Any] = []
        self.blueprint = _TolerantBlueprint(
            [step for step in self.app.steps["consumer"] if can_run(step, _AVAILABLE_TO_CONSUMER)]
        )
        # Celery's connection step would log that it has connected to a broker, although there is none.
        logging.getLogger(Connection.__module__).setLevel(logging.WARNING)

    def connect(self) -> Any:
        """Return the connection for Celery's step. It can send tasks, but not consume them."""
        return self.app.connection_for_read()

    def reset_rate_limits(self) -> None:
        """Do nothing for Celery's command `rate_limit`, because a task's limit is read again for each call."""


def _try_start(step: Any, parent: Any) -> bool:
    try:
        step.start(parent)
    except Exception as error:  # noqa: BLE001 - the application's steps can do anything
        _log_failure(error)
        return False
    return True


class _NullEventDispatcher:
    """Celery's `Heart` needs a dispatcher in order to send `heartbeat_sent`."""

    enabled = True

    def __init__(self) -> None:
        self.on_enabled: set[object] = set()
        self.on_disabled: set[object] = set()

    def send(self, *_: object, **__: object) -> None:
        """Drop the event."""


def _log_failure(error: Exception) -> None:
    _log.error("bootstep failed", reason=f"{class_name(error)} at {line_of(error)}", effect="the worker goes on")
