"""Tell the workers which values a reader waits for, so that these do not wait for their batch.

A worker reads this together with a task's revocations, so it costs other tasks neither a statement nor a COMMIT.
"""

from __future__ import annotations

import time
from contextvars import Context
from typing import TYPE_CHECKING, ClassVar, Final

from kombu.exceptions import OperationalError

from receiver.celery.sending import own_connection
from receiver.records.results.awaited import write_awaited

if TYPE_CHECKING:
    from collections.abc import Collection

_MAX_IDS: Final = 200
"""The limit of one INSERT. A larger group only names its last members, because those decide when the wait ends."""
_PAUSE_AFTER_FAILURE_S: Final = 60.0
"""A failure closes its connection, so a reader that may not write must not try in each call."""


class WaitHint:
    """One call of `get`, which writes at most once."""

    _paused_until: ClassVar[float] = 0.0

    def __init__(self) -> None:
        self._is_written = False

    def write_once(self, result_ids: Collection[str]) -> None:
        """Say that these stored ids are still missing. If that fails, their values come with the next batch."""
        if self._is_written or len(result_ids) > _MAX_IDS or time.monotonic() < WaitHint._paused_until:
            return
        self._is_written = True
        pool = own_connection.get_pool()
        try:
            # Like `alone.commit`, but a hint is not worth waiting for the end of an outage.
            Context().run(pool.send, None, OperationalError, [write_awaited(result_ids)])
        except (OperationalError, pool.error):
            WaitHint._paused_until = time.monotonic() + _PAUSE_AFTER_FAILURE_S
