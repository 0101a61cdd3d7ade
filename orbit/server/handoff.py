"""Hand a new task or delivery to a waiting session, in the transaction that creates it.

This saves the search and the COMMIT of a claim. The transaction chooses a session (`Handoff.first`), and sends the
statements that lock its instance or subscription along with its own. It takes the session (`Waiter.take`) only when it
has its locks, because these can take seconds, and a taken session makes no claims until the transaction is over. If
anything is in the way, the task or delivery waits for a claim as usual.

Only the lease differs: `services.workers.new_tasks` has that of tasks, and `services.offers` that of deliveries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from orbit.mysql.errors import Stage
from orbit.server.wake import free_slot_key, queue_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.wake import Wake, Watch

RETURNS_MAX: Final = 1000
LAST_S: Final = 1.0
"""How long a node that stops still gives leases back."""

W = TypeVar("W")
T = TypeVar("T")


class Waiter(Generic[W, T]):
    """One session's end of the hand-off. `who` has what a transaction needs to lease something to it.

    `willing` tells whether its client can get something now. `lost` gets what is leased to a session that has ended.
    """

    def __init__(self, who: W, willing: Callable[[], bool], lost: Callable[[T], None] = lambda _: None) -> None:
        self.who = who
        self._willing = willing
        self._lost = lost
        self._news: Watch | None = None
        self._taken: tuple[T, asyncio.Future[Stage]] | None = None
        self.passed_on = asyncio.Event()
        """Clear from `take` until the session has passed the lease on to its client."""
        self.passed_on.set()

    @property
    def available(self) -> bool:
        """Whether a transaction can take the session now."""
        return self._news is not None and self._taken is None and self._willing()

    def take(self, tx: Transaction, leased: T) -> None:
        """Give an available session what this transaction leases to it, when the transaction is over."""
        news, over = self._news, asyncio.get_running_loop().create_future()
        assert news is not None, "the session is available"
        self._taken = leased, over
        self.passed_on.clear()
        tx.when_over(over.set_result)
        tx.when_over(lambda _: news.interrupt())

    async def wait(self, news: Watch, timeout_s: float, send: Callable[[T, bool], Awaitable[None]]) -> bool:
        """Wait for news, or to be taken, and return whether it was. Safe to cancel.

        Unless the transaction is rolled back, `send` gets the lease, and whether its COMMIT is confirmed.
        """
        self._news = news
        try:
            await news.wait(timeout_s)
            if self._taken is None:
                return False
            leased, over = self._taken
            stage = await asyncio.shield(over)
            self._news = self._taken = None
            if stage in {Stage.COMMITTED, Stage.COMMITTING}:
                await send(leased, stage is Stage.COMMITTED)
            return True
        finally:
            if self._taken is not None:
                leased, over = self._taken
                over.add_done_callback(lambda _: self._lost(leased))
            self._news = self._taken = None
            self.passed_on.set()


class Handoff:
    """The waiting sessions of one node, by the kinds of work that they can do. Use it in one event loop."""

    def __init__(self, draining: asyncio.Event, wake: Wake) -> None:
        self._draining = draining
        self._wake = wake
        self._lines: dict[Hashable, dict[Waiter[Any, Any], None]] = {}
        self._returns: set[asyncio.Task[None]] = set()
        self._returning = asyncio.Lock()

    @contextmanager
    def join(self, waiter: Waiter[Any, Any], kinds: set[Hashable]) -> Iterator[None]:
        """Stand in line while the context is open, behind those who already wait."""
        for kind in kinds:
            self._lines.setdefault(kind, {})[waiter] = None
        for queue_id in _queues_of_workers(kinds):
            self._wake.notify(free_slot_key(queue_id))
        try:
            yield
        finally:
            for kind in kinds:
                del self._lines[kind][waiter]
                if not self._lines[kind]:
                    del self._lines[kind]

    def first(self, kind: Hashable) -> Waiter[Any, Any] | None:
        """Return the available session that has waited longest for this kind of work."""
        if self._draining.is_set():
            return None
        return next((waiter for waiter in self._lines.get(kind, ()) if waiter.available), None)

    def workers_busy(self, queue_id: str) -> bool:
        """Whether the queue has workers at this node, and none of them waits for a task."""
        return queue_id in self._wake.watched(queue_key("")) and queue_id not in _queues_of_workers(self._lines)

    def give_back(self, release: Callable[[], Awaitable[None]]) -> None:
        """Release what a session could not send, in the background. If too many wait for this, the leases just end."""

        async def in_turn() -> None:
            async with self._returning:  # many lost connections must not occupy all lanes
                await release()

        if len(self._returns) < RETURNS_MAX:
            task = asyncio.create_task(in_turn(), name="unsent deliveries")
            self._returns.add(task)
            task.add_done_callback(self._returns.discard)

    async def close(self) -> None:
        """Wait for the releases, and cancel them after `LAST_S`. Safe to cancel."""
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*self._returns, return_exceptions=True), LAST_S)


def _queues_of_workers(kinds: Iterable[Hashable]) -> set[str]:
    """A worker's kinds are tuples that begin with its queue (`new_tasks.kind_of`). A consumer's kind is a text."""
    return {kind[0] for kind in kinds if isinstance(kind, tuple)}
