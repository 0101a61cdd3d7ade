"""Run an application's own Celery bootsteps in `receiver work`, and send the signal `heartbeat_sent`.

Applications build liveness probes from these two. Our worker has only two of Celery's built-in steps: the timer, and
the consumer's connection. A bootstep that requires any other is skipped, and `lifecycle` logs its name.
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
"""A consumer has the worker's timer anyway. Its steps require the connection in order to start after it."""


def can_run(step: Any, available: type) -> bool:
    """Whether a step requires no built-in step of Celery but the `available` one. There is no pool and no hub here."""
    step = symbol_by_name(step)
    if step.__module__.startswith("celery."):
        return step is available
    if issubclass(step, bootsteps.ConsumerStep):  # nothing can consume from the outbox
        return False
    return all(can_run(required, available) for required in step.requires)


def skipped_step_names(celery: Any) -> list[str]:
    """Return the names of the application's steps that are not run."""
    worker_steps = [step for step in celery.steps["worker"] if not can_run(step, _AVAILABLE_TO_WORKER)]
    consumer_steps = [step for step in celery.steps["consumer"] if not can_run(step, _AVAILABLE_TO_CONSUMER)]
    return sorted(symbol_by_name(step).name for step in (*worker_steps, *consumer_steps))


class _TolerantBlueprint(bootsteps.Blueprint):  # type: ignore[misc]  # - Celery ships no types
    """A blueprint that only logs the failures of its steps, because the worker's tasks need none of them."""

    order: Sequence[Any] = ()

    def apply(self, parent: Any, **options: object) -> None:
        """Create the steps."""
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
        self.state, self.started = bootsteps.RUN, len(parent.steps)  # or Celery would stop none of them

    def stop(self, parent: Any) -> None:
        """Stop the steps. Celery logs what a step raises here."""
        try:
            super().stop(parent)
        except Exception as error:  # noqa: BLE001 - except in `close`
            _log_failure(error)


class Blueprint(_TolerantBlueprint):
    """The worker's blueprint: the timer, the worker's steps that can run, and then those of its consumer."""

    def __init__(self, steps: Any, **_: object) -> None:
        super().__init__([Timer, *(step for step in steps if can_run(step, _AVAILABLE_TO_WORKER))])

    def apply(self, parent: Any, **options: object) -> None:
        """Create the steps and the consumer."""
        super().apply(parent, **options)
        if not hasattr(parent, "timer"):  # a step has failed before the timer was made
            Timer(parent).include(parent)
        parent.consumer = Consumer(parent)
        parent.consumer.blueprint.apply(parent.consumer, **options)

    def start(self, parent: Any) -> None:
        """Start the steps and the heartbeat."""
        super().start(parent)
        parent.consumer.blueprint.start(parent.consumer)
        if signals.heartbeat_sent.receivers:
            Heart(parent.timer, _NullEventDispatcher()).start()

    def stop(self, parent: Any) -> None:
        """Stop the steps and the timer."""
        consumer = parent.consumer
        consumer.blueprint.stop(consumer)
        super().stop(parent)
        consumer.blueprint.send_all(consumer, "shutdown", propagate=False)
        parent.timer.stop()


class Consumer:
    """A minimal replacement for Celery's consumer: the parent of its steps, and `state.consumer` in remote control."""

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
        logging.getLogger(Connection.__module__).setLevel(logging.WARNING)  # it would claim to have reached a broker

    def connect(self) -> Any:
        """Return the connection for Celery's step. It can send tasks, but not consume them."""
        return self.app.connection_for_read()

    def reset_rate_limits(self) -> None:
        """Do nothing, because a task's `rate_limit` is read again for each call."""


def _try_start(step: Any, parent: Any) -> bool:
    try:
        step.start(parent)
    except Exception as error:  # noqa: BLE001 - the application's steps can do anything
        _log_failure(error)
        return False
    return True


class _NullEventDispatcher:
    """An event dispatcher that drops all events. Celery's `Heart` needs one in order to send `heartbeat_sent`."""

    enabled = True

    def __init__(self) -> None:
        self.on_enabled: set[object] = set()
        self.on_disabled: set[object] = set()

    def send(self, *_: object, **__: object) -> None:
        """Drop the event."""


def _log_failure(error: Exception) -> None:
    _log.error("bootstep failed", reason=f"{class_name(error)} at {line_of(error)}", effect="the worker goes on")
