"""Put a wrapper between Celery's tracer and the task function that it calls. Celery has no hook there.

The closure that `build_tracer` returns has the function in its free variable `fun`, whose cell this module overwrites.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import CellType

from orbit.sdk.errors import InvalidConfiguration


def wrap_task_function(tracer: Callable[..., object], around: Callable[[Callable[[], object]], object]) -> None:
    """Make a tracer call `around(call)`, where `call()` runs the task's function with its arguments.

    Raises InvalidConfiguration if a library's wrapper hides the closure.
    """
    if (cell := _find_cell(tracer)) is None:
        raise InvalidConfiguration(
            "a library hides Celery's tracer, so Celery could take a stopped task for a success; turn off its"
            " replacement of celery.app.trace.build_tracer, or let its wrapper use functools.wraps"
        )
    function = cell.cell_contents

    def call(*args: object, **kwargs: object) -> object:
        return around(partial(function, *args, **kwargs))

    cell.cell_contents = call


def _find_cell(tracer: Callable[..., object]) -> CellType | None:
    """Search the wrappers around a tracer. One without `functools.wraps` usually has it in its own closure."""
    candidates, seen = [tracer], set()
    while candidates:
        function = inspect.unwrap(candidates.pop())
        if not inspect.isfunction(function) or function in seen:
            continue
        seen.add(function)
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        if function.__code__.co_name == "trace_task" and "fun" in cells:
            return cells["fun"]
        for cell in cells.values():
            with suppress(ValueError):  # the cell is empty
                if inspect.isroutine(cell.cell_contents):
                    candidates.append(cell.cell_contents)
    return None
