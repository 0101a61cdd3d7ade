"""The transactions that a library has open on behalf of an attempt, in any thread or asyncio task.

The attempt's end waits for them. Otherwise one could keep its locks, or commit, while the next task is running.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple


class AttemptEnded(Exception):
    """The handler has ended, so no transaction may begin for it."""


class _OpenTransaction(NamedTuple):
    """`task` is None for a transaction that blocks its thread."""

    thread_id: int
    task: asyncio.Task[Any] | None
    ended: concurrent.futures.Future[None]


class Transactions:
    """Safe in any thread."""

    def __init__(self) -> None:
        self._lock, self._process = threading.Lock(), os.getpid()
        self._open: set[_OpenTransaction] = set()
        self._is_closed = False
        self.is_aborted = False
        """Whether the handler has failed, so that its open transactions must not commit."""

    @property
    def has_open(self) -> bool:
        """Whether any transaction is open."""
        return bool(self._open)

    @contextmanager
    def one_open(self, *, is_async: bool) -> Iterator[None]:
        """Count the block as an open transaction. Raises AttemptEnded."""
        opened = _OpenTransaction(
            threading.get_ident(), asyncio.current_task() if is_async else None, concurrent.futures.Future()
        )
        with self._lock:
            if self._is_closed:
                raise AttemptEnded
            self._open.add(opened)
        try:
            yield
        finally:
            self._open.discard(opened)
            opened.ended.set_result(None)

    def abort(self) -> None:
        """Let none begin or commit. Those in asyncio tasks are cancelled; a thread only notices at its COMMIT."""
        self.is_aborted = True
        for opened in self._close():
            if opened.task is not None and not opened.task.cancelling():
                with suppress(RuntimeError):  # its loop is closed
                    opened.task.get_loop().call_soon_threadsafe(opened.task.cancel)

    def reopen(self) -> None:
        """Let transactions begin again, for the hooks that follow a success."""
        self._is_closed = False

    def wait(self) -> None:
        """Let none begin, and block until the open ones have ended."""
        for opened in self._close():
            loop = None if opened.task is None else opened.task.get_loop()
            if loop is None or loop.is_running():
                opened.ended.result()
            elif not loop.is_closed():  # `run_until_complete` has returned, and left the task paused
                loop.run_until_complete(asyncio.wrap_future(opened.ended, loop=loop))

    async def await_all(self) -> None:
        """Like `wait`, on an event loop. Safe to cancel."""
        for opened in self._close():
            await asyncio.wait([asyncio.wrap_future(opened.ended)])

    def _close(self) -> list[_OpenTransaction]:
        """Return the transactions that can still be running.

        A signal's exception can skip the line that ends one. The caller's own thread and a finished task run none.
        """
        if os.getpid() != self._process:  # a fork that the handler has made lacks their threads
            return []
        with self._lock:
            self._is_closed = True
            return [
                opened
                for opened in self._open.copy()
                if (opened.thread_id != threading.get_ident() if opened.task is None else not opened.task.done())
            ]
