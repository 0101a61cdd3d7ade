"""Combine many calls into few requests, without a delay to collect them.

If no request is running, a call is sent immediately and alone. Calls that arrive during a request are sent together in
the next one. So a busy program sends few requests, and an idle program has no disadvantage.

    lookup = BatchedCalls(fetch)            # async def fetch(names): one answer or exception for each name, in order
    user = await lookup.call("alice")

1. Each caller gets its own answer or exception. Cancelling one caller does not affect the others.
2. The number and the size of the calls in one request are limited.
3. A slow request does not delay the others: after `patience_s`, the next one is sent without waiting for it.

This module uses neither a network nor a database.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

Q = TypeVar("Q")
A = TypeVar("A")
E = TypeVar("E", bound=Exception)

PATIENCE_S: Final = 0.1


@dataclass(slots=True, eq=False)
class _PendingCall(Generic[Q, A]):
    question: Q
    size: int
    answer: asyncio.Future[A]
    context: Context


class BatchedCalls(Generic[Q, A]):
    """Batches the calls to one function. Use it in one event loop.

    `send` gets the questions of a batch and returns one answer or exception for each, in order. It may return fewer
    answers, but at least one. The remaining questions are sent again in the next request. If `send` raises an
    exception, every caller of the batch gets it.
    """

    def __init__(
        self,
        send: Callable[[Sequence[Q]], Awaitable[Sequence[A | Exception]]],
        *,
        calls: int,
        size_bytes: int = 0,
        patience_s: float = PATIENCE_S,
    ) -> None:
        """Set the limits of one request: the number of calls, and the sum of their sizes (0: no limit)."""
        self._send = send
        self._calls = calls
        self._size_bytes = size_bytes
        self._patience_s = patience_s
        self._waiting: deque[_PendingCall[Q, A]] = deque()
        self._under_way = 0
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def call(self, question: Q, size: int = 0) -> A:
        """Return the answer to one question.

        Raises the exception that `send` returned for this question or raised for its batch. If the caller is cancelled
        before the question was sent, it is not sent. A request is cancelled if all its callers are cancelled.
        """
        if not self._under_way and not self._waiting:
            return await self._alone(question)
        return await self._join(question, size)

    async def call_soon(self, question: Q) -> A:
        """Like `call`, but even the first one waits for those that are made in the same turn of the event loop."""
        asyncio.get_running_loop().call_soon(self._next)
        return await self._join(question, 0)

    async def _join(self, question: Q, size: int) -> A:
        call: _PendingCall[Q, A] = _PendingCall(
            question, size, asyncio.get_running_loop().create_future(), copy_context()
        )
        self._waiting.append(call)
        self._be_patient()
        return await call.answer

    async def drained(self) -> None:
        """Wait until no batch is running. Safe to cancel."""
        while self._tasks:
            await asyncio.wait(set(self._tasks))

    async def _alone(self, question: Q) -> A:
        # This runs in the caller's task. So it needs no other task, and cancelling the caller ends the request.
        self._under_way += 1
        try:
            answer, *_ = await self._send([question])
        finally:
            self._under_way -= 1
            if self._waiting:
                asyncio.get_running_loop().call_soon(self._next)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _next(self) -> None:
        if not self._under_way:
            self._go()

    def _landed(self) -> None:
        self._under_way -= 1
        self._next()

    def _be_patient(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._patience_s, self._go)

    def _go(self) -> None:
        """Send the next batch, even if others are running."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        batch = self._take()
        if batch:
            self._under_way += 1
            # Whoever is running now may have nothing to do with this batch, for example with its trace.
            task = asyncio.create_task(self._carry(batch), name="batched-calls", context=batch[0].context)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._be_patient()

    def _take(self) -> list[_PendingCall[Q, A]]:
        batch: list[_PendingCall[Q, A]] = []
        size = 0
        while self._waiting and len(batch) < self._calls:
            call = self._waiting[0]
            if not call.answer.done():  # otherwise its caller was cancelled
                size += call.size
                if batch and self._size_bytes and size > self._size_bytes:
                    break
                batch.append(call)
            self._waiting.popleft()
        return batch

    async def _carry(self, batch: list[_PendingCall[Q, A]]) -> None:
        sending = asyncio.current_task()
        assert sending is not None

        def forsaken(_: asyncio.Future[A]) -> None:
            if all(call.answer.cancelled() for call in batch):
                sending.cancel()

        for call in batch:
            call.answer.add_done_callback(forsaken)
        answers: Sequence[A | Exception] = ()
        try:
            answers = await self._send([call.question for call in batch])
            if not answers:
                raise RuntimeError("a batch needs at least one answer")
        except Exception as error:  # noqa: BLE001 - each caller gets it
            answers = [own_copy(error) for _ in batch]
        finally:
            for call in batch:
                call.answer.remove_done_callback(forsaken)
            self._answer(batch, answers)
            # The callers that just got their answers run first. So their next calls can be part of the next batch.
            asyncio.get_running_loop().call_soon(self._landed)

    def _answer(self, batch: list[_PendingCall[Q, A]], answers: Sequence[A | Exception]) -> None:
        for call, answer in zip(batch, answers, strict=False):
            if call.answer.done():
                continue
            if isinstance(answer, Exception):
                call.answer.set_exception(answer)
            else:
                call.answer.set_result(answer)
        left = batch[len(answers) :]
        if answers:
            self._waiting.extendleft(reversed(left))
            return
        for call in left:  # the request was cancelled
            call.answer.cancel()


def own_copy(error: E) -> E:
    """Copy an exception for one of several callers, because raising it changes its traceback and context."""
    kind = type(error)
    copy = kind.__new__(kind, *error.args)
    copy.__dict__.update(error.__dict__)
    copy.__cause__ = error.__cause__
    return copy
