"""Notices when no call of the handler returns any more.

A plain function that runs out of time goes on in its thread, with all that it holds, such as a lock or a dead socket.
If later calls wait for the same thing, only a restart helps.
"""

from __future__ import annotations

import threading
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

MIN_RESULTS: Final = 3
"""Fewer may hang because of their own data. The readiness check `handler` needs as many failures."""


class UnreturnedCalls:
    """The new results for which a plain function was called since any call last returned.

    A result that is tried again says nothing about the others. If it counted, a few that always hang would restart an
    idle receiver again and again.
    """

    def __init__(self) -> None:
        self.threads: dict[str, int] = {}
        """The idents of the threads that are inside the function, by the id of the result's task."""
        self._task_ids: set[str] = set()

    @property
    def streak(self) -> object | None:
        """None while there are too few results. Otherwise, an object that stays the same until a call returns."""
        task_ids = self._task_ids
        return task_ids if len(task_ids) >= MIN_RESULTS else None

    def note_call(self, task_id: str, attempt: int) -> None:
        """Note a call before it has a thread, because hung calls may have used up all threads."""
        if attempt == 1 and task_id not in self.threads and self.streak is None:
            self._task_ids.add(task_id)

    def note_return(self) -> None:
        """Any thread can call this."""
        self._task_ids = set()

    @contextmanager
    def in_thread(self, task_id: str) -> Iterator[None]:
        """Surround the function in its thread. If it raises an exception or is too late, it has still not hung."""
        self.threads[task_id] = threading.get_ident()
        try:
            yield
        finally:
            self.threads.pop(task_id, None)
            self.note_return()


UNRETURNED_CALLS: Final[ContextVar[UnreturnedCalls]] = ContextVar("receiver_unreturned", default=UnreturnedCalls())  # noqa: B039
"""Each running receiver has its own. Nobody reads the default, which serves commands such as `receiver replay`."""
