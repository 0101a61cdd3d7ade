"""Tell whether a task's coroutine would reach Celery untouched, so that nobody would await it.

A base class's `__call__` can run the coroutine itself, and must then get it. Or it opens a context, like Flask's, and
the task must run before that closes. The value's return comes too late to tell the two apart, and a trial call would
double the effects of `__call__`. So this reads in the callers' source what they do with the value.
"""

from __future__ import annotations

import ast
import inspect
import linecache
from functools import lru_cache
from types import FrameType
from typing import Final

_RUNNERS: Final = frozenset({"celery.app.trace", "celery.app.builtins", "celery.backends.base"})
"""The modules of Celery that call a task for a message, for an item of a map, and as an errback."""
_WRAPPERS: Final = frozenset(
    {"celery.app.autoretry", "celery.app.base", "celery.app.task", "celery.canvas", "receiver.celery.tracer.awaiting"}
)


def returns_to_celery(frame: FrameType | None) -> bool:
    """Whether this frame and its callers only return the value of the running call, until Celery has it."""
    while frame is not None and not frame.f_code.co_flags & inspect.CO_COROUTINE:
        module = frame.f_globals.get("__name__")
        # In a worker, `__protected_call__` stands in for `Task.__call__`, so also for a direct call.
        if module not in _WRAPPERS and frame.f_code.co_name != "__protected_call__":
            if module in _RUNNERS:
                return True
            _, line, _, column = list(frame.f_code.co_positions())[frame.f_lasti // 2]
            if (line, column) not in _returned_calls(frame.f_code.co_filename):
                return False
        frame = frame.f_back
    return False


def read_source(cls: type) -> None:
    """Read each `__call__` of a task's class now, because a deploy can replace its file while the worker runs."""
    for base in cls.__mro__:
        if inspect.isfunction(call := vars(base).get("__call__")) and not call.__module__.startswith("celery."):
            _returned_calls(call.__code__.co_filename)


@lru_cache(maxsize=256)
def _returned_calls(filename: str) -> set[tuple[int | None, int | None]]:
    """Return the line and column at which each call ends whose value is returned, and has no other use."""
    try:
        tree = ast.parse("".join(linecache.getlines(filename)))
    except SyntaxError:  # a deploy has replaced the file
        return set()
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
    values = [value for function in functions for value in _only_returned(function)]
    return {(value.end_lineno, value.end_col_offset) for value in values if isinstance(value, ast.Call)}


def _only_returned(function: ast.FunctionDef) -> list[ast.expr]:
    """Return each `x` in `return x`, and in `name = x` if nothing but `return name` reads that variable."""
    nodes = list(ast.walk(function))
    values = [node.value for node in nodes if isinstance(node, ast.Return) and node.value]
    reads = [node for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
    names = {read.id for read in reads} - {read.id for read in reads if read not in values}
    for node in nodes:
        match node:
            case ast.Assign(targets=[ast.Name(id=name)]) if name in names:
                values.append(node.value)
    return values
