"""`receiver demo`: an end-to-end check that an event from Orbit is stored in the receiver's tables exactly once.

It submits a task and cancels it, receives the resulting event, and stores that twice, to show that the second time is
recognised as a duplicate.

It creates a new task and subscription each time. It needs a queue that nobody else uses, because it fails if it gets an
event from another program. After a failure, the task, subscription, delivery and rows stay for inspection. After a
success, the demo's subscription is paused.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.lane import Lane
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.sdk import (
    CreateSubscription,
    EventConsumer,
    EventType,
    OrbitClient,
    SubmitTask,
    TaskState,
    new_operation_key,
)
from receiver.core.inbox.outcome import Applied, EventRefused, Undecided
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.queries import CALL_TIMEOUT_S, Queries
from receiver.core.records.unhandled import DEMO_TASK
from receiver.core.setup.binding import read_database_identity
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import check_at_start
from receiver.core.setup.tables import check_tables

if TYPE_CHECKING:
    from orbit.sdk import ConsumerCounts, Delivery, InvalidDelivery
    from receiver.core.settings import Settings

TIMEOUT_S: Final = 20.0
DRAIN_S: Final = 5.0

_log: Final = get_logger("receiver.consume.demo")  # users' filters know this name


class DemoFailed(Exception):
    """A check failed; the message says which. Everything stays for inspection."""


class Demo:
    """One run of the demo. Setting `interrupted` ends its waits between attempts to reach the database."""

    def __init__(self, settings: Settings, client: OrbitClient, lane: Lane, *, interrupted: asyncio.Event) -> None:
        self._settings = settings
        self._queue_id = settings.credentials.queue_id
        self._client = client
        self._lane = lane
        self._store = UncheckedStore(lane, consumer_name=settings.consumer_name, queue_id=self._queue_id)
        self._interrupted = interrupted
        self._deadline = lease_clock.now() + TIMEOUT_S
        self._task_id = ""
        # The event's id once it was stored twice, or an error. Either ends `_consume`.
        self._handled: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._second_result: Applied | None = None

    async def run(self) -> tuple[str, str]:
        """Run the whole demo and return two lines to print, whose values come from Orbit's and MySQL's real answers.

        Raises DemoFailed, StartRefused, DatabaseRefused, OrbitError and NotCommitted. When cancelled, it stops the
        consumer within 5 s. Everything stays for inspection.
        """
        await check_tables(self._lane, inbox_suffices=True)
        await check_at_start(self._lane)
        await check_node(self._client)
        # The demo stores its event without calling a handler, so it refuses a receiver that uses one. Orbit only
        # records that for a subscription that a receiver has used, and the demo's is new, so ask the database.
        if (await read_database_identity(self._lane, self._settings)).handler:
            raise DemoFailed(
                f"the receiver {self._settings.consumer_name} uses a handler, which the demo does not call;"
                " give the demo a queue that nobody else uses"
            )
        subscription_id = await self.subscribe()
        self._task_id = await self.submit_and_cancel()
        counts = await self._consume(subscription_id)
        event_id = self._handled.result()
        if counts.acknowledged != 1 or counts.pending != 0:
            raise DemoFailed(f"the ACK was not confirmed: {counts.acknowledged} confirmed, {counts.pending} pending")
        state, applied_events = await self._read_view(event_id)
        assert self._second_result is not None
        paused = await self._client.pause_subscription(subscription_id)
        duplicate, enabled = str(self._second_result.duplicate).lower(), str(paused.enabled).lower()
        return (
            f"task={self._task_id} state={state} inbox_duplicate={duplicate} applied_events={applied_events}",
            f"ack_confirmed={counts.acknowledged} pending={counts.pending} subscription_enabled={enabled}",
        )

    async def subscribe(self) -> str:
        """Subscribe only to cancellations, and return the subscription's id."""
        subscription = await self._client.create_subscription(
            new_operation_key(), CreateSubscription(queue_id=self._queue_id, event_types=[EventType.CANCELLED])
        )
        _log.info("subscribed", subscription_id=subscription.subscription_id)
        return subscription.subscription_id

    async def submit_and_cancel(self) -> str:
        """Submit a task that no worker takes, cancel it and return its id."""
        accepted = await self._client.submit_task(
            new_operation_key(),
            SubmitTask(
                queue_id=self._queue_id,
                handler=DEMO_TASK,  # here, Orbit's word for the name of a task
                handler_version="v1",
                payload_version="v1",
                payload=msgspec.Raw(b"{}"),
            ),
        )
        task = await self._client.cancel_task(accepted.task.task_id)
        _log.info("cancelled", task_id=task.task_id, state=str(task.state))
        return task.task_id

    async def _consume(self, subscription_id: str) -> ConsumerCounts:
        consumer = EventConsumer(
            self._client, subscription_id, self._handle, concurrency=1, prefetch=0, on_invalid=self._refuse_invalid
        )
        running = asyncio.create_task(consumer.run(), name="demo-consumer")
        awaited: set[asyncio.Future[Any]] = {running, self._handled}
        try:
            await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await consumer.stop(DRAIN_S)
            await asyncio.wait({running})
        if self._handled.done():
            # An error from `_handle` is more important than a later error from the consumer.
            self._handled.result()
        await running
        return consumer.counts

    async def _handle(self, delivery: Delivery) -> None:
        """Store the event twice. When this returns, the SDK acknowledges it."""
        if self._handled.done():
            raise DemoFailed("there was more than one event")
        try:
            self._handled.set_result(await self._store_twice(delivery))
        except (DemoFailed, EventRefused, Undecided) as error:
            self._fail(str(error))
            raise

    async def _store_twice(self, delivery: Delivery) -> str:
        event = delivery.event
        if event.task_id != self._task_id:
            raise DemoFailed(f"received an event of another task, {event.task_id}; use a queue that nobody else uses")
        first = await self._store_once(delivery)
        self._second_result = await self._store_once(delivery)
        _log.info(
            "stored twice", event_id=event.event_id, first=str(first.outcome), then=str(self._second_result.outcome)
        )
        if not first.applied or not self._second_result.duplicate:
            raise DemoFailed(f"the event was {first.outcome}, then {self._second_result.outcome}")
        return event.event_id

    async def _store_once(self, delivery: Delivery) -> Applied:
        deadline = min(self._deadline, lease_clock.from_monotonic(delivery.deadline))
        async with InboxQueue(self._store, draining=self._interrupted) as queue:
            return await queue.apply(delivery.event, deadline=deadline)

    def _refuse_invalid(self, delivery: InvalidDelivery) -> None:
        self._fail(f"delivery {delivery.delivery_id} has an invalid event: {delivery.error}")

    def _fail(self, reason: str) -> None:
        if not self._handled.done():
            self._handled.set_exception(DemoFailed(reason))
            # Mark the exception as retrieved. If the demo is interrupted, nobody asks for it.
            self._handled.exception()

    async def _read_view(self, event_id: str) -> tuple[str, int]:
        """Check the task's view. Return the state and its count of applied events."""
        view = await Queries(self._lane, **self._settings.scope, budget_s=CALL_TIMEOUT_S).view(self._task_id)
        if view is None:
            raise DemoFailed("the task has no view")
        if (view.state, view.last_event_id, view.applied_events) != (TaskState.CANCELLED, event_id, 1):
            raise DemoFailed(
                f"the view is {view.state} at version {view.task_version} by event {view.last_event_id},"
                f" {view.applied_events} applied"
            )
        return view.state, view.applied_events


async def demo(settings: Settings, interrupted: asyncio.Event) -> tuple[str, str]:
    """Run the demo within 20 s, plus 5 s to stop its consumer. Return its two lines. Safe to cancel.

    Raises the exceptions of `Demo.run`, and DemoFailed if the time is over.
    """
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        Lane(settings.dsn, name="receiver-demo") as lane,
    ):
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await Demo(settings, client, lane, interrupted=interrupted).run()
        except TimeoutError:
            raise DemoFailed(f"it did not finish within {TIMEOUT_S:.0f} s") from None
