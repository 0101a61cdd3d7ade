"""Run an event loop in a thread that gevent has turned into a greenlet."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def own_running_loop() -> Iterator[None]:
    """Show a loop that runs in this context only to the current greenlet.

    asyncio notes the running loop for the system's thread, which all greenlets share. They would all seem to be async
    code, in which Django refuses every query, and no second loop could start. So the note is exchanged at each switch.

    A real thread is no better: its locks and sockets would still be gevent's, which belong to one thread.
    """
    greenlet: Any = importlib.import_module("greenlet")
    own, earlier = greenlet.getcurrent(), greenlet.gettrace()
    hidden: asyncio.AbstractEventLoop | None = None

    def exchange() -> None:
        nonlocal hidden
        shown, hidden = hidden, asyncio._get_running_loop()  # noqa: SLF001 - exported for other event loops
        asyncio._set_running_loop(shown)  # noqa: SLF001

    def switched(event: str, greenlets: tuple[object, object]) -> None:
        if own in greenlets:
            exchange()
        if earlier is not None:
            earlier(event, greenlets)

    exchange()
    greenlet.settrace(switched)
    try:
        yield
    finally:
        own = None
        exchange()
        if greenlet.gettrace() is switched:  # otherwise, a later tracer still calls this one
            greenlet.settrace(earlier)
