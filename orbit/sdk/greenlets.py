"""Run event loops in a process whose threads gevent has turned into greenlets."""

from __future__ import annotations

import asyncio
import importlib
import sys
from functools import cache
from typing import Any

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
    would adopt the generators of all others, and close them at its end.
    """
    greenlet: Any = importlib.import_module("greenlet")
    hub, earlier = importlib.import_module("gevent").get_hub(), greenlet.gettrace()

    def switched(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if target is hub:
            if (loop := asyncio._get_running_loop()) is not None:  # noqa: SLF001 - exported for other event loops
                origin.orbit_loop = loop, sys.get_asyncgen_hooks()
                _note(None, (None, None))
        elif origin is hub and (noted := vars(target).pop("orbit_loop", None)) is not None:
            _note(*noted)
        if earlier is not None:
            earlier(event, greenlets)

    greenlet.settrace(switched)


def _note(loop: asyncio.AbstractEventLoop | None, hooks: tuple[Any, Any]) -> None:
    asyncio._set_running_loop(loop)  # noqa: SLF001
    sys.set_asyncgen_hooks(*hooks)
