"""Find out where another thread is, without freezing the process.

Python 3.11 can collect garbage inside `sys._current_frames`, which holds the lock of the list of threads. Freeing a
`threading.local` takes the same lock, so the process then waits for ever with the GIL held (CPython gh-106883).
"""

from __future__ import annotations

import gc
import operator
import sys
from types import FrameType
from typing import Any, Final

_unguarded_frames: Final = sys._current_frames  # noqa: SLF001, TID251 - the documented way


def current_frames() -> dict[int, FrameType]:
    """Return each thread's innermost frame by the thread's ident. Safe in any thread, and in a signal handler."""
    if sys.version_info >= (3, 12):  # these only collect between bytecodes
        return _unguarded_frames()
    results: list[Any] = []
    try:
        # No bytecode runs between these calls, so no other caller can turn the collector on again in between.
        # A lock would do that too, but a fork could inherit it while it is held.
        results.extend(map(operator.call, (gc.isenabled, gc.disable, _unguarded_frames)))
        return dict(results.pop())  # a variable would form a cycle with this frame, and keep all frames alive
    finally:
        was_enabled = bool(results) and results[0]
        if was_enabled:
            gc.enable()
