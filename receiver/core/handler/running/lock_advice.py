"""Explains Python's error for `with transaction.lock(...)`. No I/O.

`lock` cannot return an object that raises a better error. Handlers return its None, and pass its coroutine to asyncio.
"""

from __future__ import annotations

import re
import traceback
from typing import Final

from receiver.core.handler.sql.guard import Advice

_ADVICE: Final = Advice(
    "lock() is no context manager, because the lock lasts until COMMIT: call transaction.lock(name) without `with`,"
    " and await it in an async function"
)
_NO_CONTEXT_MANAGER: Final = re.compile(
    r"'(builtins\.)?(NoneType|coroutine)' object does not support the (asynchronous )?context manager protocol"
)
"""`ExitStack` also names the type's module."""


def explain_with_lock(error: Exception) -> None:
    """Add advice if a function that uses `lock` has taken None or a coroutine for a context manager."""
    if type(error) is not TypeError or _ADVICE in getattr(error, "__notes__", ()):
        return
    if any(type(text) is str and _NO_CONTEXT_MANAGER.match(text) for text in error.args):
        frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        if any("lock" in frame.f_code.co_names for frame in frames):
            error.add_note(_ADVICE)
