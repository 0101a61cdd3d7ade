"""Run event loops in a process whose threads gevent has turned into greenlets."""

from __future__ import annotations

import asyncio
import importlib
import sys
from functools import cache
from typing import Any, NamedTuple

from orbit.runtime.process.native import is_patched, original
from orbit.sdk.errors import InvalidConfiguration


def separate_loops() -> None:
    """Under gevent, show a running loop only to its own greenlet from now on. Raises InvalidConfiguration.

    asyncio notes the running loop for the system's thread, which all greenlets share. They would all seem to be async
    code, in which Django refuses every query, and no second loop could start.

    A real thread is no better: its locks and sockets would still be gevent's, which belong to one thread.
    """
    if not is_patched("threading"):
        return
    if not is_patched("select"):
        raise InvalidConfiguration(
            "gevent has patched threads but not select, so an event loop would block them all;"
            " call gevent.monkey.patch_all() without select=False"
        )
    _trace(original("_thread", "get_ident")())


@cache
def _trace(_thread: int) -> None:
    """Exchange asyncio's note whenever a greenlet of this thread waits or goes on.

    Only switches to and from gevent's hub count. SQLAlchemy's greenlets are part of their caller, and need its loop.

    The hooks for async generators also belong to the thread. Without their exchange, the loop that has started last
    would adopt the generators of all others, and close them at its end. Since Python 3.14, so does the current task:
    while a greenlet waits inside a task, no other loop could run one.
    """
    greenlet: Any = importlib.import_module("greenlet")
    hub, earlier = importlib.import_module("gevent").get_hub(), greenlet.gettrace()

    def switched(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if target is hub:
            if (loop := asyncio._get_running_loop()) is not None:  # noqa: SLF001 - exported for other event loops
                origin.orbit_loop = _suspend(loop)
        elif origin is hub and (suspended := vars(target).pop("orbit_loop", None)) is not None:
            _resume(suspended)
        if earlier is not None:
            earlier(event, greenlets)

    greenlet.settrace(switched)


class _Suspended(NamedTuple):
    """What asyncio keeps for the thread while a greenlet's loop runs."""

    loop: asyncio.AbstractEventLoop
    task: asyncio.Task[Any] | None
    generator_hooks: tuple[Any, Any]


def _suspend(loop: asyncio.AbstractEventLoop) -> _Suspended:
    suspended = _Suspended(loop, asyncio.current_task(loop), sys.get_asyncgen_hooks())
    if suspended.task is not None:
        asyncio._leave_task(loop, suspended.task)  # noqa: SLF001 - exported for other event loops
    asyncio._set_running_loop(None)  # noqa: SLF001
    sys.set_asyncgen_hooks(None, None)
    return suspended


def _resume(suspended: _Suspended) -> None:
    asyncio._set_running_loop(suspended.loop)  # noqa: SLF001
    if suspended.task is not None:
        asyncio._enter_task(suspended.loop, suspended.task)  # noqa: SLF001
    sys.set_asyncgen_hooks(*suspended.generator_hooks)
