"""Threads for sync handlers. Their number is limited, and they are reused.

They are daemon threads, unlike those of `concurrent.futures`, so that a handler that never returns cannot keep the
process running.
"""

from __future__ import annotations

import asyncio
import logging
import queue
import threading
from collections.abc import Callable
from typing import Final

from orbit.sdk.usercode.exceptions import class_name

NAME: Final = "orbit-handler"

AGAIN_S: Final = 5.0
"""How long to wait before the next try after the system has refused a thread."""

_log = logging.getLogger(__name__)


class Threads:
    """At most `most` threads, created when they are needed. Call all methods in the event loop.

    `changed` is called when `room` has changed.
    """

    def __init__(self, most: int, changed: Callable[[], None] = lambda: None) -> None:
        self._most = most
        self._changed = changed
        # The class is looked up now, because gevent may replace it after the import of this module.
        self._work: queue.SimpleQueue[tuple[Callable[[], None], Callable[[], None]] | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._busy = 0
        self._lock = threading.Lock()
        self._again: asyncio.TimerHandle | None = None  # set while the system refuses threads

    @property
    def room(self) -> int:
        """How many threads there can be: fewer than `most` while the system refuses new ones."""
        return self._most if self._again is None else len(self._threads)

    def run(self, work: Callable[[], None], ended: Callable[[], None]) -> bool:
        """Run `work` in a thread, and then `ended`, whatever `work` did. If all threads are busy, it waits for one.

        Return False, and run nothing, if all are busy and the system refuses another one.
        """
        with self._lock:
            free = len(self._threads) - self._busy
        if free <= 0 and len(self._threads) < self._most and not self._start():
            return False
        with self._lock:
            self._busy += 1
        self._work.put((work, ended))
        return True

    def _start(self) -> bool:
        """Start a thread. If the system refuses, try again later, so that `room` grows again."""
        thread = threading.Thread(target=self._serve, name=f"{NAME}-{len(self._threads) + 1}", daemon=True)
        try:
            thread.start()
        except (RuntimeError, MemoryError):
            if self._again is None:
                _log.error(
                    "worker: cannot start another thread; running at most %d handlers at a time. Check the limits for "
                    "processes and memory (ulimit -u, pids.max)",
                    len(self._threads),
                )
            self._wait()
            return False
        self._threads.append(thread)
        self._stop_waiting()
        return True

    def _wait(self) -> None:
        self._stop_waiting()
        self._again = asyncio.get_running_loop().call_later(AGAIN_S, self._start)
        self._changed()

    def _stop_waiting(self) -> None:
        if self._again is not None:
            self._again.cancel()
            self._again = None
            self._changed()

    def close(self) -> None:
        """Let each thread end after its current work. Does not wait for them. `run` must not be called any more."""
        if self._again is not None:
            self._again.cancel()
        for _ in self._threads:
            self._work.put(None)

    def _serve(self) -> None:
        while (given := self._work.get()) is not None:
            work, ended = given
            try:
                work()
            except BaseException as error:  # noqa: BLE001 - the thread would end, and Python would print its text
                _log.warning("a handler's thread was interrupted by %s", class_name(error))
            with self._lock:
                self._busy -= 1
            ended()
