"""A child's event loop, and those that the application has made before the fork.

All children would share an older loop's selector, and the socket through which threads wake it. One child could then
take an event for which another one waits. asyncio has no public way to renew them, so this uses its private members.
"""

# ruff: noqa: SLF001

from __future__ import annotations

import asyncio
from asyncio.selector_events import BaseSelectorEventLoop
from contextlib import suppress
from functools import cache
from typing import Any, Final

from orbit.sdk.runner.processes.inherited import instances

_replaced: Final[list[object]] = []
"""Selectors that must not be closed. A fork lacks the descriptor of a kqueue, so its number may have a new owner."""


@cache
def child_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that all tasks of this child share, because clients are bound to theirs."""
    return asyncio.new_event_loop()


def idle_loops() -> list[BaseSelectorEventLoop]:
    """Return the loops that a task can run. This searches the heap, so the fork server does it once."""
    loops = [loop for loop in instances(BaseSelectorEventLoop) if hasattr(loop, "_ssock")]
    return [loop for loop in loops if not loop.is_closed() and not loop.is_running()]


def renew(loop: Any) -> None:
    """Make a loop this process's own. Its callbacks, tasks and readers stay."""
    shared = loop._selector
    _replaced.append(shared)
    loop._selector = type(shared)()
    for key in shared.get_map().values():
        with suppress(OSError, ValueError):  # its owner has closed it
            loop._selector.register(key.fileobj, key.events, key.data)
    loop._close_self_pipe()
    loop._make_self_pipe()
    if getattr(loop._default_executor, "_threads", None):
        loop._default_executor = None  # it would wait for threads that a fork lacks
