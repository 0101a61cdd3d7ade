"""Detect a blocked event loop, and name the handler that blocks it.

This runs in its own thread. A blocked event loop sends no heartbeats and renews no leases. So async handlers must not
block; sync handlers run in threads and may.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from typing import Final

from orbit.runtime.frames import current_frames
from orbit.sdk.runner.health import HealthTracker

LOOK_S: Final = 0.5
"""How often to check the event loop."""

WARN_S: Final = 1.0
"""The event loop is blocked if it has not answered for this time."""

_log = logging.getLogger(__name__)


class LagWatch:
    """Watches the event loop between `start` and `stop`. It logs one warning each time the loop is blocked."""

    def __init__(self, health_tracker: HealthTracker, *, look_s: float = LOOK_S, warn_s: float = WARN_S) -> None:
        self._health_tracker = health_tracker
        self._look_s = look_s
        self._warn_s = warn_s
        self._loop = asyncio.get_running_loop()
        self._ident = threading.get_ident()
        self._answered = threading.Event()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="orbit-runner-lag", daemon=True)

    def start(self) -> None:
        """Start to watch, if the system has a thread for it."""
        try:
            self._thread.start()
        except RuntimeError:
            _log.warning("cannot start a thread, so nobody notices if a handler blocks the event loop")

    def stop(self) -> None:
        """Stop watching. The thread ends by itself soon afterwards."""
        self._over.set()
        self._answered.set()

    def _watch(self) -> None:
        while not self._over.wait(self._look_s):
            self._answered.clear()
            asked_at = time.monotonic()
            try:
                self._loop.call_soon_threadsafe(self._answered.set)
            except RuntimeError:  # the loop is closed
                return
            if not self._answered.wait(self._warn_s):
                self._health_tracker.blocked(now=True)
                self._warn()
                self._answered.wait()
                self._health_tracker.blocked(now=False)
                if not self._over.is_set():
                    _log.warning("the event loop runs again after %.1f s", time.monotonic() - asked_at)

    def _warn(self) -> None:
        task = asyncio.current_task(self._loop)
        frame = current_frames().get(self._ident)  # None if the thread has ended
        _log.warning(
            "the event loop has been blocked for more than %.1f s by %s, at %s; heartbeats and renewals are delayed; "
            "use a sync handler or asyncio.to_thread() for blocking code",
            self._warn_s,
            "no task" if task is None else task.get_name(),
            "an unknown line" if frame is None else f"{frame.f_code.co_filename}:{frame.f_lineno}",
        )
