"""Threads of the system, also after gevent has replaced threads by greenlets.

A greenlet only runs while all others wait. So it can neither read a descriptor that blocks, nor end a process in which
a handler hangs.
"""

from __future__ import annotations

import importlib
import sys
from _queue import Empty, SimpleQueue  # gevent replaces the SimpleQueue of `queue` by one for greenlets
from collections.abc import Callable
from typing import Any

__all__ = ["Empty", "SimpleQueue", "is_patched", "original", "start_thread"]


def is_patched(module: str) -> bool:
    """Whether gevent has patched this module of the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched(module))


def original(module: str, name: str) -> Any:
    """Return a function of the standard library as it is without gevent."""
    if (monkey := sys.modules.get("gevent.monkey")) is not None:
        return monkey.get_original(module, name)
    return getattr(importlib.import_module(module), name)


def start_thread(function: Callable[[], object]) -> None:
    """Run a function in a daemon thread of the system. Talk to it only through this module's SimpleQueue.

    `threading` does not learn of the thread, because beside a second one, `patch_all` breaks the import that calls it.
    """
    original("_thread", "start_new_thread")(function, ())
