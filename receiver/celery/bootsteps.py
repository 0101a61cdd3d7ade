"""Run an application's own bootsteps with Celery's timer, and send `heartbeat_sent`. Probes are made of these."""

from __future__ import annotations

from typing import Any, Final

from celery import bootsteps, signals
from celery.utils.imports import symbol_by_name
from celery.worker.components import Timer
from celery.worker.heartbeat import Heart

from orbit.runtime.exceptions import class_name, line_of
from orbit.runtime.logs import get_logger

_log: Final = get_logger(__name__)


def can_run(step: Any) -> bool:
    """Whether a step needs nothing of Celery's worker but its timer. There is no pool, no hub and no consumer here."""
    step = symbol_by_name(step)
    if step.__module__.startswith("celery."):
        return step is Timer
    return all(map(can_run, step.requires))


def left_out(celery: Any) -> list[str]:
    """Return the names of the application's steps that are not run."""
    of_worker = [step for step in celery.steps["worker"] if not can_run(step)]
    return sorted(symbol_by_name(step).name for step in (*of_worker, *celery.steps["consumer"]))


class Blueprint(bootsteps.Blueprint):  # type: ignore[misc]  # - Celery ships no types
    """The timer, and the steps that can run. If they fail, the worker goes on, because its tasks need none of them."""

    def __init__(self, steps: Any, **_: object) -> None:
        super().__init__([Timer, *filter(can_run, steps)])

    def apply(self, parent: Any, **options: object) -> None:
        """Create the steps."""
        try:
            super().apply(parent, **options)
        except Exception as error:  # noqa: BLE001 - the application's steps can do anything
            _log_failure(error)
            parent.steps.clear()
            Timer(parent).include(parent)

    def start(self, parent: Any) -> None:
        """Start the steps and the heartbeat. This blocks for as long as the steps do."""
        try:
            super().start(parent)
        except Exception as error:  # noqa: BLE001 - as above
            _log_failure(error)
        if signals.heartbeat_sent.receivers:
            Heart(parent.timer, _NoEvents()).start()

    def stop(self, parent: Any) -> None:
        """Stop the steps and the timer. Celery logs what a step raises here."""
        try:
            super().stop(parent)
        except Exception as error:  # noqa: BLE001 - except in `close`
            _log_failure(error)
        parent.timer.stop()


class _NoEvents:
    """Stands for Celery's dispatcher of events, so that its heart beats although no event is sent."""

    enabled = True

    def __init__(self) -> None:
        self.on_enabled: set[object] = set()
        self.on_disabled: set[object] = set()

    def send(self, *_: object, **__: object) -> None:
        """Drop the event."""


def _log_failure(error: Exception) -> None:
    _log.error("bootstep failed", reason=f"{class_name(error)} at {line_of(error)}", effect="the worker goes on")
