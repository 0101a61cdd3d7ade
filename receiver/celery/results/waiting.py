"""Tell the workers which task results a caller of `AsyncResult.get()` is waiting for.

Workers store results in batches if nobody needs them at once. So when `get` finds that a value is missing, our result
backend writes a hint row, and the worker then does not delay that result. A worker reads the hints in the same query as
a task's revocations, so they cost other tasks neither a statement nor a COMMIT.
"""

from __future__ import annotations

import time
from contextvars import Context
from typing import TYPE_CHECKING, ClassVar, Final

from kombu.exceptions import OperationalError

from receiver.celery.sending import own_connection
from receiver.flows.records.results.awaited import write_awaited

if TYPE_CHECKING:
    from collections.abc import Collection

_MAX_IDS: Final = 200
"""For a larger group, hints are only written once this few members are missing, because those decide when the wait
ends.
"""
_PAUSE_AFTER_FAILURE_S: Final = 60.0
"""A failed write closes its connection, so a reader that is not allowed to write must not try in each call."""


class WaitHint:
    _paused_until: ClassVar[float] = 0.0

    def __init__(self) -> None:
        self._is_written = False

    def write_once(self, result_ids: Collection[str]) -> None:
        """Write hints for the results that `get` still lacks. If that fails, they only arrive later, with a batch."""
        if self._is_written or len(result_ids) > _MAX_IDS or time.monotonic() < WaitHint._paused_until:
            return
        self._is_written = True
        pool = own_connection.get_pool()
        try:
            # `own_connection.commit` would retry during an outage of MySQL, which a hint is not worth, so call the pool
            # directly. The empty context hides this write from the guard on result handlers.
            Context().run(pool.send, None, OperationalError, [write_awaited(result_ids)])
        except (OperationalError, pool.error):
            WaitHint._paused_until = time.monotonic() + _PAUSE_AFTER_FAILURE_S
