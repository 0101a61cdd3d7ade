"""Notifications between the tasks of one process: "something may have changed for this key, so check the database
again".

A notification has no data. A notified task reads the database. There are no notifications between nodes. Instead,
`poller` regularly asks the database whether there is something to do for a watched queue or subscription, and
notifies its tasks. This is also enough if a node dies after a COMMIT, before it has sent the notification. Other tasks
check the database every `Limits.node_poll_s`.

    with wake.watch(subscription_key(subscription_id)) as watch:
        while True:
            watch.arm()
            ...check, act...
            await watch.wait(limits.node_poll_s)

No notification is lost between the check and the wait: after a notification since `arm`, `wait` returns at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import Stage
from orbit.runtime.throttle import Throttle

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

TIMERS_MAX: Final = 10_000


def subscription_key(subscription_id: str) -> str:
    """The key for new or available deliveries of a subscription."""
    return f"subscription:{subscription_id}"


def window_key(subscription_id: str) -> str:
    """The key for free places in the window of a subscription."""
    return f"window:{subscription_id}"


def consumer_key(subscription_id: str, consumer_id: str) -> str:
    """The key for a new connection of a subscription's consumer that has lost the last one."""
    return f"consumer:{subscription_id}:{consumer_id}"


def closed_key() -> str:
    """The key for a subscription that was closed."""
    return "closed"


def instance_key(instance_id: str) -> str:
    """The key for changes that concern a worker instance."""
    return f"instance:{instance_id}"


def queue_key(queue_id: str) -> str:
    """The key for new or available tasks of a queue."""
    return f"queue:{queue_id}"


def free_slot_key(queue_id: str) -> str:
    """The key for a worker of a queue that has found no task for a free slot."""
    return f"free slot:{queue_id}"


def schedules_key() -> str:
    """The key for schedules that are due or nearly due."""
    return "schedules"


def task_key(task_id: str) -> str:
    """The key for the end of a task."""
    return f"task:{task_id}"


class Watch:
    """Waits for notifications for some keys. Only for one task."""

    __slots__ = ("_notified",)

    def __init__(self) -> None:
        self._notified = asyncio.Event()

    def arm(self) -> None:
        """Forget earlier notifications. Call this before you check the database."""
        self._notified.clear()

    def notify(self) -> None:
        """Notify only this task."""
        self._notified.set()

    def interrupt(self) -> None:
        """End a `wait` that is in progress, without a notification."""
        if not self.notified:
            self._notified.set()
            self._notified.clear()

    @property
    def notified(self) -> bool:
        """Whether there was a notification since `arm`."""
        return self._notified.is_set()

    async def wait(self, timeout_s: float | None) -> bool:
        """Wait at most `timeout_s` for a notification since `arm`. Return whether there was one. Safe to cancel."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._notified.wait()
        return self.notified


class Wake:
    """The notifications of one process. Only use it in the thread of the event loop."""

    def __init__(self) -> None:
        self._watches: dict[str, set[Watch]] = {}
        self._timers = 0
        self.throttle = Throttle(self.notify)
        """Notifies about what nobody waits for."""

    @contextmanager
    def watch(self, *keys: str) -> Iterator[Watch]:
        """Watch one or more keys while the context is open."""
        watch = Watch()
        for key in keys:
            self._watches.setdefault(key, set()).add(watch)
        try:
            yield watch
        finally:
            for key in keys:
                watches = self._watches[key]
                watches.discard(watch)
                if not watches:
                    del self._watches[key]

    def watched(self, prefix: str) -> list[str]:
        """Return the rest of each key that is watched now and has this prefix."""
        return [key[len(prefix) :] for key in self._watches if key.startswith(prefix)]

    def after(self, tx: Transaction, keys: Collection[str]) -> None:
        """Notify after the COMMIT, also if it is unconfirmed or its caller was cancelled. `keys` can grow till then."""

        def over(stage: Stage) -> None:
            if stage in {Stage.COMMITTED, Stage.COMMITTING}:
                for key in keys:
                    self.notify(key)

        tx.when_over(over)

    def later(self, key: str, delay_s: float) -> None:
        """Notify after a delay, more punctually than the poller, which takes over beyond `TIMERS_MAX` timers."""

        def due() -> None:
            self._timers -= 1
            self.notify(key)

        if self._timers < TIMERS_MAX:
            self._timers += 1
            asyncio.get_running_loop().call_later(delay_s, due)

    def notify(self, key: str) -> None:
        """Notify all tasks that watch `key` now. In a transaction, use `after`."""
        for watch in self._watches.get(key, ()):
            watch.notify()
