"""`receiver consume`: receive the deliveries of one subscription, store each event, and acknowledge it after COMMIT."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import monitoring
from orbit.sdk import EventConsumer, HTTPError, InvalidResponse, OrbitClient
from orbit.sdk.events.handling import SetHandler
from orbit.sdk.usercode.functions import called
from receiver.consume.deliveries import Receiver
from receiver.consume.recovery import recover
from receiver.inbox.groups import GroupedStore
from receiver.inbox.outcome import Outcome
from receiver.inbox.policy import IN_HAND, IN_HAND_BYTES, IN_HAND_HANDLED
from receiver.inbox.store import Store
from receiver.observe.monitor import Monitor
from receiver.observe.outage import Outage
from receiver.quarantine.keeper import Keeper
from receiver.quarantine.rows import Quarantine
from receiver.repair.loss.check import LossCheck
from receiver.repair.loss.watch import LossWatch
from receiver.repair.replay import replay_missing
from receiver.setup.binding import admit, bind, check_binding
from receiver.setup.startup import check_handler_tables, database_checks

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Awaitable, Callable, Coroutine
    from contextlib import AbstractAsyncContextManager
    from typing import Never, TypeAlias

    from orbit.runtime.monitor import Address
    from orbit.runtime.shutdown import Shutdown
    from orbit.sdk import ConsumerCounts, Subscription
    from receiver.settings import ConsumeSettings

    ServePage: TypeAlias = Callable[[ConsumeSettings, OrbitClient, Monitor], AbstractAsyncContextManager[Address]]

TRANSACTIONS: Final = 4
"""So many transactions run at once."""
DRAIN_S: Final = 10.0
CLOSE_S: Final = 2.0
"""Time at the end of the drain for closing the connections. A WebSocket whose other side hangs needs 1 s of it."""
NOT_AVAILABLE: Final = frozenset({502, 503, 504})
"""With these statuses, Orbit or a proxy in front of it says that Orbit is not available now."""
RETRY_AFTER_MOST_S: Final = 60.0

T = TypeVar("T")

_log: Final = get_logger(__name__)


class SubscriptionRefused(Exception):
    """The subscription is not suitable for this receiver. No deliveries were taken."""


async def consume(
    settings: ConsumeSettings,
    shutdown: Shutdown,
    *,
    store_type: type[GroupedStore] = GroupedStore,
    http: Address | None = None,
    page: ServePage | None = None,
    started: Callable[[Monitor], None] = lambda _: None,
) -> None:
    """Consume until the first signal of `shutdown`, then drain for at most 10 s. A second signal ends it at once.

    With `http`, answer requests for metrics and health there. With `page`, serve the page for people. `started` is
    called when all checks have passed.

    Raises CannotListen, SubscriptionRefused, BindingRefused, DatabaseRefused, OrbitError or DatabaseError before it
    takes any deliveries, and OrbitError if the platform permanently refuses this consumer. During outages of the
    platform or the database, it waits.
    """
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        LanePool(settings.dsn, TRANSACTIONS, name="receiver") as lanes,
        Lane(settings.dsn, name="receiver-probe", hosts=lanes.hosts) as probing,
        Lane(settings.dsn, name="receiver-quarantine", hosts=lanes.hosts) as keeping,
        AsyncExitStack() as stack,
    ):
        probe = probing, Store(probing, **settings.for_store)
        store = store_type(lanes, **settings.for_store)
        # By then every handler has ended: nobody waits for what is still under way.
        stack.push_async_callback(store.close, within_s=0)
        outage = Outage()
        keeper = Keeper(Quarantine(keeping, **settings.scope))
        await stack.enter_async_context(keeper.running())
        receiver = Receiver(
            store,
            draining=shutdown.drain,
            outage=outage,
            keep=keeper.keep,
            name=settings.consumer_name,
            subscription_id=settings.subscription_id,
        )
        consumer = EventConsumer(
            client,
            settings.subscription_id,
            SetHandler(receiver, IN_HAND, IN_HAND_BYTES),
            concurrency=IN_HAND_HANDLED if store.has_handler else IN_HAND,
            prefetch=0,
            renew_s=0,  # a transaction is much shorter than a lease, and `policy` keeps all tries within it
            on_invalid=receiver.invalid,
        )
        loss = LossWatch(
            LossCheck(client, lanes, settings.scope, settings.subscription_id),
            lanes,
            partial(_repair, client, lanes, settings) if settings.repairs else None,
        )
        stack.push_async_callback(loss.close)
        monitor = Monitor(
            loss=loss,
            consumer=consumer,
            store=store,
            quarantine=Quarantine(lanes, **settings.scope),
            keeper=keeper,
            lanes=lanes,
            outage=outage,
            tally=receiver.tally,
            draining=shutdown.drain,
        )
        stack.push_async_callback(monitor.close)
        if http is not None:
            await stack.enter_async_context(monitoring(http, monitor.pages))
        if page is not None:
            bound = await stack.enter_async_context(page(settings, client, monitor))
            _log.info("page", url=f"http://{bound}/")
        checked = await shutdown.unless(_check_both(client, settings, probe, lanes))
        if not checked or not await shutdown.unless(loss.start()):
            _log.info("stopped before any delivery was taken")
            return
        _log.info(
            "consuming",
            subscription_id=settings.subscription_id,
            queue_id=settings.credentials.queue_id,
            consumer_name=settings.consumer_name,
            handler="none" if settings.handler is None else called(settings.handler).__qualname__,
        )
        try:
            watch = recover(outage, consumer, store, probe)
            started(monitor)
            await _run(consumer, watch, shutdown)
        finally:
            _report_end(consumer.counts, receiver.tally.outcomes)


async def find_subscription(client: OrbitClient, settings: ConsumeSettings) -> Subscription:
    """Return the configured subscription. Raises OrbitError, and SubscriptionRefused if it is not suitable."""
    subscription = await client.get_subscription(settings.subscription_id)
    check_subscription(subscription, queue_id=settings.credentials.queue_id)
    return subscription


def check_subscription(subscription: Subscription, *, queue_id: str) -> None:
    """Raise SubscriptionRefused if the subscription is for another queue or has events that are not results. No I/O.

    The receiver could never acknowledge such events, and its deliveries would lose their attempts.
    """
    if subscription.queue_id != queue_id:
        raise SubscriptionRefused(
            f"subscription {subscription.subscription_id} is for queue {subscription.queue_id},"
            f" but the configured queue is {queue_id}"
        )
    others = sorted({str(name) for name in subscription.event_types} - RESULT_EVENT_TYPES)
    if others:
        raise SubscriptionRefused(
            f"subscription {subscription.subscription_id} has {', '.join(others)}; the receiver only takes results"
        )


async def _reach_orbit(call: Callable[[], Awaitable[T]]) -> T:
    """Make a call that is safe to repeat. While Orbit or a proxy answers that Orbit is not available, try again."""
    failures = 0
    while True:
        try:
            return await call()
        except (HTTPError, InvalidResponse) as error:
            if error.status not in NOT_AVAILABLE:
                raise
            asked_s = min(error.retry_after_s or 0.0, RETRY_AFTER_MOST_S)
            delay_s = asked_s + reconnect_delay(failures, random.random())  # noqa: S311 - spreads retries, guards nothing
            reason = error.reason if isinstance(error, InvalidResponse) else str(error)
        failures += 1
        _log.warning("Orbit is not available yet", reason=reason, delay_s=round(delay_s, 3))
        await asyncio.sleep(delay_s)


async def _check_both(
    client: OrbitClient, settings: ConsumeSettings, probe: tuple[Lane, Store], lanes: LanePool
) -> None:
    subscription = await _reach_orbit(partial(find_subscription, client, settings))
    for check in database_checks(*probe).values():
        await check()
    if settings.handler is not None:
        await check_handler_tables(probe[0])
    if binding := await _reach_orbit(partial(bind, client, probe[0], settings, subscription)):
        # A lane connects again without an outage, so each connection is checked.
        lanes.hosts.admit = partial(admit, binding, settings)
    if names := await probe[1].other_names():
        # A new purpose is fine. But with a forgotten or misspelled name, results end up where nobody looks for them.
        _log.warning("no events under this name", consumer_name=settings.consumer_name, others=", ".join(names))


async def _repair(client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> None:
    # The subscription may have been bound to another receiver since the start.
    await check_binding(client, lanes, settings)
    await replay_missing(client, settings)


async def _run(consumer: EventConsumer, watch: Coroutine[Any, Any, Never], shutdown: Shutdown) -> None:
    """Run the consumer, and the tasks that resume and stop it. All of them end before this returns."""
    running = asyncio.create_task(consumer.run(), name="receiver-consumer")
    watching = asyncio.create_task(watch, name="receiver-outage")
    helpers = [
        watching,
        asyncio.create_task(_stop_at(shutdown.drain, consumer, DRAIN_S - CLOSE_S), name="receiver-drain"),
        asyncio.create_task(_stop_at(shutdown.hard, consumer, 0), name="receiver-hard-stop"),
    ]
    try:
        await asyncio.wait({running, watching}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in (running, *helpers):
            task.cancel()
        await asyncio.wait({running, *helpers})
    for task in (watching, running):
        # The watch only ends with an exception. Without it, nothing would resume the consumer.
        if not task.cancelled():
            await task


async def _stop_at(signal: asyncio.Event, consumer: EventConsumer, drain_s: float) -> None:
    await signal.wait()
    _log.info("draining", at_most_s=drain_s)
    await consumer.stop(drain_s)


def _report_end(consumer: ConsumerCounts, outcomes: Counter[Outcome]) -> None:
    _log.info(
        "stopped",
        received=consumer.received,
        acknowledged=consumer.acknowledged,
        failed=consumer.failed,
        released=consumer.released,
        pending=consumer.pending,
        reconnects=consumer.reconnects,
        **{str(outcome): outcomes[outcome] for outcome in Outcome},
    )
