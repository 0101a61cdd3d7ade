"""Follows the work that running code passes to a thread, a thread pool or an asyncio task.

Python has no hook there, and threads do not inherit context variables. So this wraps the methods, once for a process.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache, partial, wraps
from threading import Thread
from typing import Any, Final, TypeAlias

Runner: TypeAlias = Callable[[Callable[[], Any]], Any]
"""Calls a function, and returns its value."""
Carrier: TypeAlias = Callable[[Thread | None], Runner | None]
"""Is called where work is passed on, with the new thread, or None for a pool's job. Its runner gets that work."""

_carriers: Final[list[Carrier]] = []
_task_creators: Final[list[Runner]] = []


def follow_threads(carrier: Carrier) -> None:
    if carrier not in _carriers:
        _wrap_threads()
        _carriers.append(carrier)


def follow_tasks(creator: Runner) -> None:
    """Let `creator` make each call of an event loop's `create_task`."""
    _wrap_loop(asyncio.BaseEventLoop)
    if (uvloop := sys.modules.get("uvloop")) is not None:
        _wrap_loop(uvloop.Loop)
    if creator not in _task_creators:
        _task_creators.append(creator)


def run_with(variable: ContextVar[Any], value: object, function: Callable[[], Any]) -> Any:
    token = variable.set(value)
    try:
        return function()
    finally:
        variable.reset(token)


def _runners_for(thread: Thread | None) -> list[Runner]:
    return [runner for carrier in _carriers if (runner := carrier(thread)) is not None]


def _through(runners: list[Runner], function: Callable[[], Any]) -> Callable[[], Any]:
    for runner in runners:
        function = partial(runner, function)
    return function


@cache
def _wrap_threads() -> None:
    submit: Callable[..., Any] = ThreadPoolExecutor.submit
    start = Thread.start

    @wraps(submit)
    def submit_followed(pool: ThreadPoolExecutor, function: Any, /, *arguments: Any, **options: Any) -> Any:
        # Python 3.14 has a subclass that pickles its jobs for other interpreters.
        if type(pool).__module__ != "concurrent.futures.interpreter" and (runners := _runners_for(None)):
            return submit(pool, _through(runners, partial(function, *arguments, **options)))
        return submit(pool, function, *arguments, **options)

    @wraps(start)
    def start_followed(self: Thread) -> None:
        # A pool's thread later runs the jobs of other callers too.
        is_of_pool = getattr(getattr(self, "_target", None), "__module__", None) == ThreadPoolExecutor.__module__
        # A thread with an `ident` was started before, and `start` is about to refuse it.
        if not is_of_pool and self.ident is None and (runners := _runners_for(self)):
            _run_through(runners, self)
        start(self)

    ThreadPoolExecutor.submit = submit_followed  # type: ignore[method-assign,assignment]
    Thread.start = start_followed  # type: ignore[method-assign]


def _run_through(runners: list[Runner], thread: Thread) -> None:
    run, members = thread.run, vars(thread)
    # Other code may have replaced `run` on this instance too. That replacement is put back when the thread starts.
    instance_override = {"run": run} if "run" in members else {}

    def run_followed(*_: object) -> None:  # Sentry wraps `run`, and passes the thread as an argument
        del members["run"]  # this breaks the reference cycle between the thread and this function
        members.update(instance_override)
        _through(runners, run)()

    members["run"] = run_followed


@cache
def _wrap_loop(loop_class: Any) -> None:
    create_task = loop_class.create_task

    @wraps(create_task)
    def create_task_followed(*arguments: Any, **options: Any) -> Any:
        return _through(_task_creators, partial(create_task, *arguments, **options))()

    loop_class.create_task = create_task_followed
