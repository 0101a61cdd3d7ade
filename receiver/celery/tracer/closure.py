"""Step in between Celery's tracer and a task's function. Celery has no hook there."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial


def wrap_task_function(tracer: Callable[..., object], around: Callable[[Callable[[], object]], object]) -> None:
    """Let `around` make each call of the function in a tracer's closure, unless a library has hidden the tracer."""
    original = inspect.unwrap(tracer)
    if not inspect.isfunction(original) or "fun" not in original.__code__.co_freevars:
        return
    cell = (original.__closure__ or ())[original.__code__.co_freevars.index("fun")]
    function = cell.cell_contents

    def call(*args: object, **kwargs: object) -> object:
        return around(partial(function, *args, **kwargs))

    cell.cell_contents = call
