"""Consume one subscription: receive deliveries, call a handler for each, and acknowledge them.

This module combines the others: `book` has the state, `handling` runs the handlers, `connection` has the messages, and
`supervise` reconnects.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.errors import ErrorCode, InvalidJSON, InvalidValue
from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.event import Event
from orbit.protocol.events.frames import CAPACITY_MAX, Held, Hello, Released, heartbeat_of
from orbit.protocol.events.verdicts import BATCH_MAX, SET_MAX, Disposition, Verdict
from orbit.protocol.http.tasks import Subscription
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.runtime.progress import watched
from orbit.runtime.throttle import BATCH_S
from orbit.sdk.client import OrbitClient
from orbit.sdk.errors import InvalidConfiguration, OrbitError, SessionRefused, SubscriptionClosed, WrongQueue
from orbit.sdk.events.book import ConsumerCounts, Key, Lease, LeaseTable, Report
from orbit.sdk.events.connection import EventConnection
from orbit.sdk.events.handling import Dispatcher, Handler, InvalidDelivery, SetHandler, check
from orbit.sdk.events.renewing import keep_renewing
from orbit.sdk.session.changes import Changes
from orbit.sdk.session.supervise import Timing, end, supervise, together
from orbit.sdk.usercode.forks import separate_children

REPORTS_IN_FLIGHT: Final = 4
"""The maximum number of reports without a verdict, including those that Orbit has refused for now."""

PATIENCE_S: Final = 0.05
"""How long ACKs wait for the answer to an earlier report, so that they go together. Usually it takes a few ms."""

WINDOW_SHARE: Final = 1 / 16
"""ACKs that wait for their batch hold at most this share of the subscription's window, which others need too."""

CAPACITY_SHARE: Final = 1 / 4
"""They also hold at most this share of the consumer's capacity, so that the next deliveries come before it is idle."""

DEFECTS_MAX: Final = 30
"""How often a report is sent that Orbit answers with INTERNAL. This takes about half a minute.

The consumer waits out an outage, however long. But Orbit may never be able to record this report. Its deliveries
are available again when their leases end.
"""

START_RESERVE_S: Final = 5.0
"""A waiting delivery is given back if its lease has less time left than this, because no handler could finish."""

START_RESERVE_SHARE: Final = 0.2
"""For short leases, the limit is this share of the lease instead."""

DRAIN_AFTER_FAILURE_S: Final = 5.0
"""How long running handlers may continue after Orbit has permanently refused this consumer."""

VERDICTS_RESERVE_S: Final = 1.0
"""Time at the end of a drain for the last ACKs, at most a fifth of it. Before that, running handlers are cancelled."""

_log = logging.getLogger(__name__)


class EventConsumer:
    """Consumes one subscription until `stop()`.

    `handler` is called for each delivery. At most `concurrency` handlers run at a time, and up to `prefetch` deliveries
    wait. When the handler returns, the event is acknowledged. After an exception it is not: the attempt is used up, and
    the delivery comes again when its lease ends. Raise `RetryLater` to choose when it comes again, or `Unavailable` to
    pause the consumer too.

    A delivery is leased for 30 seconds. While its handler runs, the consumer renews the lease, for at most `renew_s`
    seconds in total; with 0, never. After that, another consumer can get the event. The handler is not cancelled then,
    because a commit may be in progress, so it must limit its own time. It is only cancelled at the end of a drain.

    The same event can be delivered again at any time, also to another consumer, so the handler must recognise events
    that it has already processed. Within one consumer, it is never called for a delivery that it is working on or has
    finished.

    `concurrency` plus `prefetch` is limited to 1,000. A prefetched delivery is handed back when 5 s of its lease
    remain. `stop(drain_s)` reserves up to a second for acknowledgements. It can overrun by two seconds if the
    connection and a handler both hang.

    `on_invalid` is called for each invalid event. Other deliveries are not affected. Call all methods in the event loop
    that runs `run()`.
    """

    def __init__(
        self,
        client: OrbitClient,
        subscription_id: str,
        handler: Handler | SetHandler,
        *,
        concurrency: int = 4,
        prefetch: int = 16,
        renew_s: float = 300.0,
        on_invalid: Callable[[InvalidDelivery], None] | None = None,
        limits: Limits | None = None,
        timing: Timing | None = None,
    ) -> None:
        """Check the arguments and raise InvalidConfiguration. `run()` opens the connection.

        `limits` are by default those of the client. `timing` is for tests of reconnecting.
        """
        if concurrency < 1 or prefetch < 0 or concurrency + prefetch > CAPACITY_MAX:
            raise InvalidConfiguration(
                f"concurrency: at least 1, prefetch: at least 0, together at most {CAPACITY_MAX}"
            )
        if not isinstance(handler, SetHandler):
            check(handler)
        self._client = client
        self._subscription_id = subscription_id
        self._queue_id = client.credentials.queue_id
        self._on_invalid = on_invalid
        self._limits = limits or client.limits
        self._timing = timing or Timing()
        self._consumer_id = new_id()
        self._changes = Changes()
        self._lease_table = LeaseTable(concurrency, prefetch, renew_s)
        if isinstance(handler, SetHandler):
            self._lease_table.wanted, self._lease_table.in_order = handler.capacity, handler.in_order
            handler.watch_capacity(self._changes.notify)
        self._dispatcher = Dispatcher(
            self._lease_table, handler, self._changes.notify, self.pause, subscription_id=subscription_id
        )
        self._bound = False  # whether the subscription is known to belong to the configured queue
        self._batches_acks = isinstance(handler, SetHandler)
        self._ack_batch = 1  # so many ACKs do not wait for more
        self._has_backlog = False  # whether the last event had waited for longer than a batch when it was sent
        self._sessions = 0
        self._connected = False
        self._paused = False
        self._confirmed: int | None = None  # the last capacity that Orbit confirmed on this connection
        self._under_way: set[Key] = set()  # reports that were sent a moment ago and have no answer yet
        self._drain_until: float | None = None  # on the lease clock
        self._running = False
        self._ended = asyncio.Event()

    @property
    def connected(self) -> bool:
        """Whether a session is open now."""
        return self._connected

    @property
    def paused(self) -> bool:
        """Whether the consumer is paused until `resume()`."""
        return self._paused

    @property
    def counts(self) -> ConsumerCounts:
        """The current counts of all deliveries so far. They are always exact."""
        return self._lease_table.counts

    async def until(self, condition: Callable[[ConsumerCounts], bool]) -> ConsumerCounts:
        """Wait until the counts satisfy `condition`, and return them. There is no time limit. Safe to cancel."""
        await self._changes.until(lambda: condition(self.counts))
        return self.counts

    def pause(self) -> None:
        """Take no more deliveries and give back those that have not started. Running handlers go on. Safe to repeat."""
        if not self._paused:
            self._paused = True
            self._look()
            _log.info("subscription %s: paused", self._subscription_id)

    def resume(self) -> None:
        """Take deliveries again. Safe to repeat."""
        if self._paused:
            self._paused = False
            self._look()
            _log.info("subscription %s: resumed", self._subscription_id)

    async def stop(self, drain_s: float) -> None:
        """Stop within `drain_s` seconds and wait until `run()` is done.

        The consumer takes no more deliveries and gives back those that have not started. It waits for running handlers,
        and cancels them shortly before the end. Then it sends the remaining acknowledgements and waits for the answers.
        A second call can only shorten the drain. If you cancel this call, the drain continues. A handler must not await
        it, because the drain waits for the handler.
        """
        until = lease_clock.now() + max(0.0, drain_s)
        self._drain_until = until if self._drain_until is None else min(until, self._drain_until)
        self._look()
        if self._running:
            await self._ended.wait()

    async def run(self) -> None:
        """Consume until `stop()`. Can only be called once.

        Raise WrongQueue if the subscription does not belong to the credentials' queue. Raise SubscriptionClosed if it
        is closed, and HTTPError, SessionRefused or ProtocolMismatch if Orbit permanently refuses for another reason;
        before that, running handlers have five seconds to finish. Raise NodeTooOld if the first node that answers has
        an earlier release than this program.

        After all other errors, such as an error page from a proxy, the consumer reconnects. Safe to cancel: this
        cancels the handlers and closes the connection. Only the task of a handler that ignores its cancellation can
        remain.
        """
        if self._running or self._ended.is_set():
            raise RuntimeError("run() of an EventConsumer can only be called once")
        self._running = True
        separate_children()
        link = asyncio.create_task(self._link(), name="orbit-consumer-link")
        link.add_done_callback(lambda _: self._changes.notify())
        try:
            await self._changes.until(lambda: self._drain_until is not None or link.done())
            await self._drain(link)
        finally:
            self._drain_until = self._drain_until or lease_clock.now()
            self._look()
            link.cancel()
            try:
                await self._dispatcher.cancel()
            finally:
                try:
                    await end([link])
                finally:
                    self._running = False
                    self._ended.set()
        if not link.cancelled():
            await link

    async def _drain(self, link: asyncio.Task[None]) -> None:
        begun = lease_clock.now()
        if self._drain_until is None:
            self._drain_until = begun + DRAIN_AFTER_FAILURE_S
        self._look()

        def handlers_until() -> float:
            assert self._drain_until is not None
            return self._drain_until - min(VERDICTS_RESERVE_S, (self._drain_until - begun) / 5)

        await self._changes.until(lambda: self._lease_table.running == 0, handlers_until)
        await self._dispatcher.cancel()
        await self._changes.until(lambda: self._lease_table.settled or link.done(), lambda: self._drain_until)

    async def _link(self) -> None:
        await supervise(
            self._session,
            timing=self._timing,
            waiting=self._report_wait,
            has_new_token=self._client.has_new_token,
        )

    def _report_wait(self, error: OrbitError, delay: float) -> None:
        _log.warning(
            "subscription %s: %s: %s; reconnecting in %.1f s", self._subscription_id, type(error).__name__, error, delay
        )

    @watched("consumer")
    async def _session(self, welcomed: Callable[[], None]) -> None:
        if not self._bound:
            subscription = await self._read_open_subscription()
            self._check_queue(subscription.queue_id)
            self._bound = True
            if self._batches_acks:
                self._ack_batch = min(BATCH_MAX, int(subscription.window * WINDOW_SHARE))
        channel = await self._client.open_channel(event_frames.PATH, event_frames.SUBPROTOCOL)
        connection = EventConnection(channel, self._limits, self._take)
        try:
            await together(connection.read(), self._converse(connection, welcomed))
        except SessionRefused as error:
            if error.code == ErrorCode.STATE_CONFLICT:  # the code alone does not say that it was closed
                await self._read_open_subscription()
            raise
        finally:
            self._connected = False
            self._confirmed = None
            self._lease_table.lost()
            self._changes.notify()
            await connection.close()

    async def _read_open_subscription(self) -> Subscription:
        subscription = await self._client.get_subscription(self._subscription_id)
        if subscription.closed:
            raise SubscriptionClosed(self._subscription_id)
        return subscription

    async def _converse(self, connection: EventConnection, welcomed: Callable[[], None]) -> None:
        welcome = await connection.hello(self._hello())
        self._check_queue(welcome.queue_id)
        welcomed()
        self._sessions += 1
        if self._sessions > 1:
            self._lease_table.reconnected()
        self._connected = True
        _log.info("subscription %s: connected", self._subscription_id)
        # First send the reports from earlier connections, so that Orbit does not deliver finished events again.
        while batch := self._lease_table.batch(BATCH_MAX, give_back=True):
            await self._report(connection, batch)
        await together(
            self._keep_capacity(connection),
            self._keep_reporting(connection),
            keep_renewing(
                connection, self._lease_table, self._limits.delivery_lease_s, self._dispatcher.handler.on_renewed
            ),
        )

    def _hello(self) -> Hello:
        """Return the hello. From the second session on, it lists the deliveries that this consumer has."""
        held: tuple[Held, ...] | None = None
        if self._sessions:
            held = tuple(Held(delivery_id=name, epoch=epoch) for name, epoch in sorted(self._lease_table.leases))
        if held is not None and len(held) > CAPACITY_MAX:
            held = None
        return Hello(subscription_id=self._subscription_id, consumer_id=self._consumer_id, held=held)

    @watched("consumer")
    async def _keep_capacity(self, connection: EventConnection) -> None:
        """Announce the capacity at the start, after each change, and regularly as a heartbeat."""
        table, handler = self._lease_table, self._dispatcher.handler
        while True:
            capacity = table.capacity
            await connection.announce(capacity, table.room(handler.held_bytes), in_order=handler.in_order)
            self._confirmed = capacity
            self._changes.notify()
            beat = lease_clock.now() + heartbeat_of(self._limits.heartbeat_s, in_order=handler.in_order)
            await self._changes.until(lambda: table.capacity != self._confirmed or table.has_rewound, beat)
            if capacity == 0 and table.has_rewound:
                table.is_rewinding = False
                handler.on_rewound()

    async def _keep_reporting(self, connection: EventConnection) -> None:
        """Send a report at once if none is under way. Otherwise, the next ones form a batch.

        Usually nobody waits for the ACKs of a `SetHandler`. So after one, the next go together `BATCH_S` later.
        """

        def due() -> bool:
            least = BATCH_MAX if self._under_way else 1
            return self._lease_table.has_batch(give_back=self._may_give_back(), least=least)

        batch_at = 0.0
        slots = asyncio.Semaphore(REPORTS_IN_FLIGHT)
        async with asyncio.TaskGroup() as group:
            while True:
                await self._changes.until(due)
                if lease_clock.now() < batch_at:
                    await self._changes.until(self._is_report_urgent, batch_at)
                batch_at = 0.0 if self._is_report_urgent() else lease_clock.now() + BATCH_S
                await slots.acquire()
                if batch := self._lease_table.batch(BATCH_MAX, give_back=self._may_give_back(), acks=SET_MAX):
                    group.create_task(self._report(connection, batch)).add_done_callback(lambda _: slots.release())
                else:
                    slots.release()

    def _is_report_urgent(self) -> bool:
        """Whether a drain or further deliveries may be waiting for the unsent reports."""
        if not self._lease_table.taking:
            return True
        # A consumer that is idle despite a backlog may have reached a limit that it cannot see. For example, the window
        # can be reduced, or be filled by other consumers or by expired deliveries.
        # And while one holds deliveries in order, the others get none.
        if (self._has_backlog or self._lease_table.in_order) and not self._lease_table.running:
            return True
        # A later attempt can be suspected of killing consumers. Orbit only sends the next suspect after its report.
        batch = min(self._ack_batch, int(self._lease_table.capacity * CAPACITY_SHARE))
        return not self._lease_table.has_only_first_acks(fewer_than=batch)

    def _may_give_back(self) -> bool:
        # Until Orbit has confirmed a lower capacity, it would deliver returned events again at once.
        return self._confirmed is not None and self._confirmed <= self._lease_table.capacity

    @watched("consumer")
    async def _report(self, connection: EventConnection, batch: tuple[Report, ...]) -> None:
        """Send reports until there are verdicts. After a temporary refusal, wait and repeat on the same connection."""
        failures, defects = 0, 0
        while True:
            self._under_way.add(batch[0].key)
            patience = asyncio.get_running_loop().call_later(PATIENCE_S, self._go_on_without, batch[0].key)
            try:
                verdicts = await _send(connection, batch)
                break
            except SessionRefused as error:
                if not error.temporary:
                    raise
                _log.warning("subscription %s: %s; repeating the report", self._subscription_id, error)
                defects += error.code == ErrorCode.INTERNAL
            finally:
                patience.cancel()
                self._under_way.discard(batch[0].key)
            self._changes.notify()
            if defects >= DEFECTS_MAX:
                verdicts = tuple(map(_given_up, batch))
                break
            await self._timing.sleep(reconnect_delay(failures, self._timing.jitter()))
            failures += 1
        for verdict in self._lease_table.settle(verdicts, batch):
            _log.warning(
                "delivery %s epoch %d: the platform refused the report: %s",
                verdict.delivery_id,
                verdict.epoch,
                verdict.code,
            )
        self._changes.notify()

    def _go_on_without(self, report: Key) -> None:
        self._under_way.discard(report)
        self._changes.notify()

    def _take(self, deliveries: Sequence[event_frames.Delivery], deadline: float, renew_at: float) -> None:
        lease_s = (deliveries[0].lease_until - deliveries[0].server_time).total_seconds()
        reserve_s = min(START_RESERVE_S, lease_s * START_RESERVE_SHARE)
        for delivery in deliveries:
            try:
                event = Event.parse(delivery.event, limits=self._limits)
                if event.queue_id != self._queue_id:
                    raise InvalidValue("event.queue_id", "must be the queue of the subscription")
            except (InvalidJSON, InvalidValue) as error:
                self._dispatcher.invalid(self._on_invalid, delivery, error)
                continue
            self._has_backlog = (delivery.server_time - event.occurred_at).total_seconds() > BATCH_S
            self._lease_table.take(
                Lease(
                    proof=delivery.proof,
                    event=event,
                    attempt=delivery.attempt,
                    attempt_budget=delivery.attempt_budget,
                    deadline=deadline,
                    start_by=deadline - reserve_s,
                    renew_at=renew_at,
                    trace=delivery.trace,
                    given_back=delivery.given_back,
                    delayed=delivery.delayed,
                )
            )
        self._look()

    def _look(self) -> None:
        """Apply pause and drain to the lease table, start handlers, and wake up waiting tasks."""
        if self._paused or self._drain_until is not None:
            self._lease_table.stop_taking()
        else:
            self._lease_table.taking = True
        self._dispatcher.look()
        self._changes.notify()

    def _check_queue(self, queue_id: str) -> None:
        if queue_id != self._queue_id:
            raise WrongQueue(self._subscription_id, queue_id, self._queue_id)


def _given_up(report: Report) -> Verdict:
    """Treat a report that Orbit cannot record as refused."""
    delivery_id, epoch = report.key
    return Verdict(delivery_id=delivery_id, epoch=epoch, disposition=Disposition.REFUSED, code=ErrorCode.INTERNAL)


async def _send(connection: EventConnection, batch: tuple[Report, ...]) -> tuple[Verdict, ...]:
    if batch[0].started is None:
        return tuple(await connection.acknowledge([report.proof for report in batch]))
    releases = [Released(proof=report.proof, started=bool(report.started), delay=report.delay) for report in batch]
    return tuple(await connection.release(releases))
