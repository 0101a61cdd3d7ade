"""Put a wrapper between Celery's tracer and the task function that it calls. Celery has no hook there.

The closure that `build_tracer` returns has the function in its free variable `fun`, whose cell this module overwrites.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial


def wrap_task_function(tracer: Callable[..., object], around: Callable[[Callable[[], object]], object]) -> None:
    """Make a tracer call `around(call)`, where `call()` runs the task's function with its arguments.

    If the closure cannot be found, as behind a library's wrapper, this warns, and the task runs without `around`.
    """
    original = inspect.unwrap(tracer)
    if not inspect.isfunction(original) or "fun" not in original.__code__.co_freevars:
        from receiver.core.setup import patches  # an eager call must not load our logging

        patches.report_missed(patches.TRACER_FUNCTION)
        return
    cell = (original.__closure__ or ())[original.__code__.co_freevars.index("fun")]
    function = cell.cell_contents

    def call(*args: object, **kwargs: object) -> object:
        return around(partial(function, *args, **kwargs))

    cell.cell_contents = call
