"""Reads that several callers need at the same time, with one statement for all of them.

A caller never gets an answer from a statement that began before it asked. So what it reads is as new as if it had asked
alone.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from orbit.runtime.batched_calls import BatchedCalls

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

Q = TypeVar("Q", bound=Hashable)
A = TypeVar("A")

Work: TypeAlias = Callable[["Transaction", Sequence[Q]], Awaitable[Sequence[A]]]
"""Reads the answers to several questions, in their order."""

_QUESTIONS: Final = 64


class BatchedReads:
    """Batches the reads of one node. Use it in one event loop."""

    def __init__(self, pool: LanePool, budget_s: float) -> None:
        self._pool = pool
        self._budget_s = budget_s
        self._calls: dict[object, BatchedCalls[Any, Any]] = {}

    async def run(self, work: Work[Q, A], question: Q) -> A:
        """Have `work` answer the question, together with others of the same `work` if there are any.

        `work` must be a function of a module: batches are kept for as long as the node runs. Raises and cancels as
        `LanePool.read` does.
        """
        calls = self._calls.get(work)
        if calls is None:

            async def send(questions: Sequence[Q]) -> Sequence[A]:
                return await self._pool.read(lambda tx: work(tx, questions), budget_s=self._budget_s)

            calls = self._calls[work] = BatchedCalls(send, calls=_QUESTIONS)
        answer: A = await calls.call(question)
        return answer
