"""A receiver for NATS. It reads events from JetStream, stores them, and acknowledges each after its commit.

It does not wait for the confirmation of an acknowledgement. If one is lost, the event arrives again and is a duplicate.
"""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import AsyncExitStack, aclosing
from typing import TYPE_CHECKING, Any, Final

import nats
from nats.errors import TimeoutError as NothingThere

from bench.events import QUEUE
from bench.harness.agent import serve
from bench.peers.nats import STREAM, URL_VARIABLE
from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.protocol.events.event import Event
from orbit.runtime import lease_clock
from receiver.inbox.decision import Acknowledge
from receiver.inbox.queue import Entry, InboxQueue
from receiver.inbox.store import Store

if TYPE_CHECKING:
    from collections.abc import Sequence

CONNECTIONS: Final = 4
"""Connections to MySQL. `receiver consume` has the same number."""
FETCH_S: Final = 0.5
"""How long the server keeps a request for events open. The end of a round waits for it."""


class Receiver:
    """One subscription for each store. Each handles this number of events at a time."""

    def __init__(self, subscriptions: Sequence[Any]) -> None:
        self._subscriptions = subscriptions
        self._committed: dict[str, float] = {}

    async def receive(self, stores: Sequence[Store | InboxQueue], at_once: int, count: int) -> dict[str, Any]:
        """Receive this number of events. Return the wall clock time of each commit, by task."""
        self._committed = {}
        begun = time.time()
        async with asyncio.TaskGroup() as group:
            for store, subscription in zip(stores, self._subscriptions, strict=True):
                group.create_task(self._receive_with(store, subscription, at_once, count))
        return {"begun": begun, "committed": self._committed}

    async def _receive_with(self, store: Store | InboxQueue, subscription: Any, at_once: int, count: int) -> None:
        # Do not cancel this at the end. The server would still send later events to the cancelled request.
        while len(self._committed) < count:
            try:
                messages = await subscription.fetch(max(16, at_once), timeout=FETCH_S)
            except NothingThere:
                continue
            if isinstance(store, InboxQueue):
                await self._handle_set(store, messages)
            else:
                for message in messages:
                    await self._handle(store, message)

    async def _handle_set(self, queue: InboxQueue, messages: Sequence[Any]) -> None:
        deadline = lease_clock.now() + 30
        entries = [Entry(event=Event.parse(message.data), deadline=deadline) for message in messages]
        async with aclosing(queue.put(entries)) as decisions:
            async for decision, decided in decisions:
                if not isinstance(decision, Acknowledge):
                    raise decision.error
                self._committed.update(dict.fromkeys((one.event.task_id for one in decided), time.time()))
        for message in messages:
            await message.ack()

    async def _handle(self, store: Store, message: Any) -> None:
        event = Event.parse(message.data)
        await store.apply(event)
        self._committed[event.task_id] = time.time()
        await message.ack()


async def main() -> None:
    """Receive until stdin closes."""
    dsn = DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])
    names: dict[str, Any] = {"consumer_name": "bench", "queue_id": QUEUE}
    async with AsyncExitStack() as stack:
        connection = await nats.connect(os.environ[URL_VARIABLE])
        stack.push_async_callback(connection.close)
        stream = connection.jetstream()
        receiver = Receiver([await stream.pull_subscribe(STREAM, durable="receiver") for _ in range(CONNECTIONS)])
        stores = []
        for _ in range(CONNECTIONS):
            lane = Lane(dsn, name="bench")
            stack.push_async_callback(lane.close)
            stores.append(Store(lane, **names))
            await stores[-1].recorded(())  # opens the connection

        async def receive(count: int) -> dict[str, Any]:
            """Commit each event alone."""
            return await receiver.receive(stores, 1, count)

        async def receive_in_groups(count: int) -> dict[str, Any]:
            """Commit all waiting events together."""
            async with (
                LanePool(dsn, CONNECTIONS, name="bench") as pool,
                InboxQueue(Store(pool, **names), CONNECTIONS) as queue,
            ):
                return await receiver.receive([queue] * CONNECTIONS, 256, count)

        await serve(receive=receive, receive_in_groups=receive_in_groups)


if __name__ == "__main__":
    asyncio.run(main())
