"""Let Celery's tracer run another function in the place of a task's own, with that task's signals and hooks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from celery.exceptions import Retry
from celery.local import Proxy


class TaskProxy(Proxy):  # type: ignore[misc]  # - Celery ships no types
    """Behaves like `task`, but calls `function`. Celery's signals treat a Proxy as the task that it wraps."""

    __slots__ = ("run",)

    def __init__(self, task: Any, function: Callable[..., object]) -> None:
        super().__init__(lambda: task)
        object.__setattr__(self, "run", function)

    def __call__(self, /, *args: object, **kwargs: object) -> object:
        return self.run(*args, **kwargs)

    def before_start(self, *_: object) -> None:
        """Do nothing when the tracer calls this hook, because the task's own function may not run at all.

        If `function` does run it, then `function` calls the task's real `before_start` first.
        """


class FailedTaskProxy(TaskProxy):
    """For a task whose failure is final. The tracer would take a hook's `Retry` for a second failure, or crash."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        attribute = super().__getattr__(name)
        return partial(_call_hook, attribute) if name in {"on_failure", "after_return"} else attribute


def _call_hook(hook: Callable[..., object], /, *args: object) -> None:
    with suppress(Retry):
        hook(*args)
