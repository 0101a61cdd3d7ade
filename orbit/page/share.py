"""Give the pages a small share of the event loop's time, so that their visitors cannot hold up the process's work.

A page that reads or changes many tasks takes its time in many short steps, between which the loop does other work. So
`TimeShare.run` measures each step, and lets the page rest before the next one when the share is used up.
"""

from __future__ import annotations

import asyncio
import math
import time
import types
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Generator, Iterator

SHARE: Final = 0.1
"""At most this part of the event loop's time goes into pages."""
BURST_S: Final = 1.0
"""Pages can take so much of it without a pause, and no single step counts for more.

Any page can be slow for reasons of its own process, such as a garbage collection. Nine times as long a pause would
leave the next requests without an answer.
"""

T = TypeVar("T")

_share: Final[ContextVar[TimeShare | None]] = ContextVar("share", default=None)
_may_rest: Final = ContextVar("may_rest", default=True)


class TimeShare:
    """The time of the pages at one address. Use it in one event loop."""

    def __init__(self) -> None:
        self._rest_until = -math.inf

    async def rest(self) -> None:
        """Wait until the pages may go on. Safe to cancel."""
        while (left_s := self._rest_until - time.monotonic()) > 0:  # noqa: ASYNC110 - another page may have gone first
            await asyncio.sleep(left_s)

    @contextmanager
    def step(self) -> Iterator[None]:
        """Count the processor's time in this context, which must have no await."""
        begun, used_s = time.monotonic(), time.thread_time()
        try:
            yield
        finally:
            self._rest_until = rest_until(self._rest_until, begun, begun + time.thread_time() - used_s)

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a page's work within the share, and in `following_tasks` also the tasks that it creates.

        Its first step, and those after a cancellation, come at once. So it can keep a time limit of its own.
        """
        token = _share.set(self)
        try:
            return await self._in_steps(work)
        finally:
            _share.reset(token)

    @types.coroutine
    def _in_steps(self, work: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Do what `await work` does, with a rest before each further step."""
        task = asyncio.current_task()
        assert task is not None
        thrown: BaseException | None = None
        while True:
            try:
                with self.step():
                    awaited = work.send(None) if thrown is None else work.throw(thrown)
            except StopIteration as end:
                result: T = end.value
                return result
            try:
                yield awaited
                if _may_rest.get() and not task.cancelling():
                    yield from self.rest().__await__()
                thrown = None
            except BaseException as error:  # noqa: BLE001 - the next step raises it in the work
                thrown = error


@contextmanager
def following_tasks() -> Iterator[None]:
    """In this context, a task created within `TimeShare.run` stays in that share. Other tasks are not touched."""
    loop = asyncio.get_running_loop()
    before = loop.get_task_factory()

    def create(_: asyncio.AbstractEventLoop, work: Any, **options: Any) -> Any:
        share = _share.get()
        whole = work if share is None else share.run(work)
        task = asyncio.Task(whole, loop=loop, **options) if before is None else before(loop, whole, **options)
        if share is not None:
            # Python would warn of work that was never awaited, if the task is cancelled before its first step.
            task.add_done_callback(lambda _: work.close())
        return task

    loop.set_task_factory(create)
    try:
        yield
    finally:
        if loop.get_task_factory() is create:  # a library such as Sentry's may have put its own around it
            loop.set_task_factory(before)


@asynccontextmanager
async def uninterrupted() -> AsyncIterator[None]:
    """Let a page rest before this context, and not inside it, where it has something that others wait for."""
    await asyncio.sleep(0)
    token = _may_rest.set(False)
    try:
        yield
    finally:
        _may_rest.reset(token)


def rest_until(before: float, begun: float, ended: float) -> float:
    """Return when the next step may begin, from the last such time and those of a step. This is a token bucket."""
    return max(before, begun - BURST_S / SHARE) + min(ended - begun, BURST_S) / SHARE
