"""`receiver consume`: receive the deliveries of one subscription, store each event, and acknowledge it after COMMIT."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, nullcontext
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
from receiver.consume.deliveries import DeliveryHandler
from receiver.consume.early_retry import EarlyRetry
from receiver.handler.router import has_batches
from receiver.inbox.outcome import Outcome
from receiver.inbox.queue import InboxQueue
from receiver.inbox.store import Store
from receiver.observe import restores
from receiver.observe.mistakes import note_handler, record
from receiver.observe.monitor import Monitor
from receiver.observe.tally import Tally
from receiver.outbox.relay import Relay
from receiver.quarantine.keeper import Keeper
from receiver.quarantine.rows import Quarantine
from receiver.repair.loss.check import LossCheck
from receiver.repair.loss.watch import LossWatch
from receiver.repair.replay import replay_missing
from receiver.repair.verify.examine import consistent
from receiver.repair.verify.rules import Scope
from receiver.setup.admission import Admission, Refusal
from receiver.setup.binding import admit, bind, check_binding
from receiver.setup.probe import Probe
from receiver.setup.startup import CALL_S, check_handler_tables
from receiver.setup.subscribe import located

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Awaitable, Callable, Coroutine
    from contextlib import AbstractAsyncContextManager
    from typing import Never, TypeAlias

    from orbit.runtime.monitor import Address
    from orbit.runtime.shutdown import Shutdown
    from orbit.sdk import ConsumerCounts, Subscription
    from receiver.inbox.health import Health
    from receiver.settings import ConsumeSettings

    ServePage: TypeAlias = Callable[[ConsumeSettings, OrbitClient, Monitor], AbstractAsyncContextManager[Address]]

IN_HAND: Final = 768
"""Three sets: one on its way, one in a transaction, one being acknowledged."""
IN_HAND_HANDLED: Final = 256
"""A call for each event is slower, and other receivers can take the rest of the window meanwhile."""
IN_HAND_BYTES: Final = 16 * 1024 * 1024
"""64 of the largest results."""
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
    http: Address | None = None,
    page: ServePage | None = None,
    while_ready: Callable[[Monitor], AbstractAsyncContextManager[object]] = nullcontext,
) -> None:
    """Consume until the first signal of `shutdown`, then drain for at most 10 s. A second signal ends it at once.

    With `http`, answer requests for metrics and health there. With `page`, serve the page for people. The context
    `while_ready` lasts from when all checks have passed until the end of the drain. `settings` are from `locate`.

    Raises CannotListen, SubscriptionRefused, BindingRefused, DatabaseRefused, OrbitError or DatabaseError before it
    takes any deliveries, and OrbitError if the platform permanently refuses this consumer. During outages of the
    platform or the database, it waits.
    """
    dsn, allowance, transactions = settings.dsn, settings.allowance, settings.transactions
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        LanePool(dsn, transactions, name="receiver", allowance=allowance) as lanes,
        Lane(dsn, name="receiver-probe", hosts=lanes.hosts, allowance=allowance) as probing,
        Lane(dsn, name="receiver-quarantine", hosts=lanes.hosts, allowance=allowance) as keeping,
        AsyncExitStack() as stack,
    ):
        probe = Probe(probing, **settings.for_store)
        store = Store(lanes, **settings.for_store)
        quarantine = Quarantine(lanes, **settings.scope)
        queue = InboxQueue(store, transactions, draining=shutdown.drain, find_discarded=quarantine.discarded_among)
        await stack.enter_async_context(queue)
        keeper = Keeper(Quarantine(keeping, **settings.scope))
        await stack.enter_async_context(keeper.running())
        tally, admission = Tally(), Admission(settings)
        handler = DeliveryHandler(
            queue, tally, keeper.keep, name=settings.consumer_name, subscription_id=settings.subscription_id
        )
        consumer = EventConsumer(
            client,
            settings.subscription_id,
            SetHandler(handler, IN_HAND, IN_HAND_BYTES),
            concurrency=IN_HAND if settings.handler is None or has_batches(settings.handler) else IN_HAND_HANDLED,
            prefetch=0,
            renew_s=0,  # a transaction is much shorter than a lease, and the queue keeps all tries within it
            on_invalid=handler.invalid,
        )
        early = EarlyRetry(client, settings.subscription_id, queue, quarantine, tally)
        check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        relay = Relay(client, lanes, check.gone.removed_until, shutdown.drain)
        witness = restores.Witness(lanes, settings.scope)
        loss = LossWatch(
            check,
            lanes,
            partial(_repair, client, lanes, settings, admission, witness) if settings.repairs else None,
            partial(_pause_if_refused, admission, lanes, queue.health, witness),
        )
        stack.push_async_callback(loss.close)
        monitor = Monitor(
            loss=loss,
            relay=relay,
            consumer=consumer,
            store=store,
            quarantine=quarantine,
            keeper=keeper,
            lanes=lanes,
            database=queue.health,
            tally=tally,
            mistakes=settings.mistakes,
            draining=shutdown.drain,
        )
        stack.push_async_callback(monitor.close)
        if http is not None:
            await stack.enter_async_context(monitoring(http, monitor.pages))
        if page is not None:
            bound = await stack.enter_async_context(page(settings, client, monitor))
            _log.info("page", url=f"http://{bound}/")
        checked = await shutdown.unless(_check_both(client, settings, probe, admission, lanes))
        for one in (store, probe.store):
            admission.govern(one)
        if not (checked and await shutdown.unless(loss.start()) and await shutdown.unless(early.start())):
            _log.info("stopped before any delivery was taken")
            return
        _log.info(
            "consuming",
            subscription_id=settings.subscription_id,
            queue_id=settings.credentials.queue_id,
            consumer_name=settings.consumer_name,
            handler="none"
            if settings.handler is None
            else called(settings.handler).__qualname__.removesuffix(".__call__"),
        )
        try:
            async with while_ready(monitor):
                outages = _pause_in_outages(queue.health, consumer, store, probe)
                mistakes = record(settings.mistakes, lanes, settings.scope)
                watches = [outages, early.run(), mistakes, relay.run(), allowance.close_spare()]
                await _run(consumer, relay, watches, shutdown)
        finally:
            _report_end(consumer.counts, tally.outcomes)


async def locate(settings: ConsumeSettings) -> ConsumeSettings:
    """Call `located` for a receiver that starts, which waits while Orbit is not available. Safe to cancel."""
    return await _reach_orbit(partial(located, settings))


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
    client: OrbitClient, settings: ConsumeSettings, probe: Probe, admission: Admission, lanes: LanePool
) -> None:
    subscription = await _reach_orbit(partial(find_subscription, client, settings))
    for check in probe.checks().values():
        await check()
    if settings.handler is not None:
        await check_handler_tables(probe.lane)
    if binding := await _reach_orbit(partial(bind, client, probe.lane, settings, subscription)):
        # A lane connects again without an outage, so each connection is checked.
        lanes.hosts.admit = partial(admit, binding, settings)
    await admission.prepare(probe.lane, subscription)
    await note_handler(probe.lane, settings, admission.names.others)
    await restores.forget(probe.lane, settings.scope)  # a start says that the restore is over
    if not admission.names.others and (names := await probe.other_names()):
        # A new purpose is fine. But with a forgotten or misspelled name, results end up where nobody looks for them.
        _log.warning("no events under this name", consumer_name=settings.consumer_name, others=", ".join(names))


async def _repair(  # noqa: PLR0917 - all but the last are bound once
    client: OrbitClient,
    lanes: LanePool,
    settings: ConsumeSettings,
    admission: Admission,
    witness: restores.Witness,
    complete_at: float | None,
) -> None:
    # The subscription may have been bound to another receiver since the start.
    await check_binding(client, lanes, settings)
    if settings.handler is None:
        # Only our two tables matter, and their rows tell when both have gone back completely.
        await lanes.read(admission.tables.look, budget_s=CALL_S)
        scope = Scope(**settings.scope)
        if admission.tables.recreated() and not await consistent(settings.dsn, scope, settings.allowance):
            todo = "if it is over, run `receiver rebuild-view`, and then `receiver replay --missing`"
            _log.warning("replay waits for a restore", todo=todo)
            return
        admission.tables.accept()
    elif complete_at is not None and await lanes.read(
        partial(admission.tables.same_server, since=complete_at), budget_s=CALL_S
    ):
        # Somebody has removed rows, and may not have finished.
        witness.replayed = True
        await witness.note(admission.recreated, admission.spared)
        _log.error("replay under a possible restore", command="receiver status")
    await replay_missing(client, settings, admission)


async def _pause_if_refused(admission: Admission, lanes: LanePool, health: Health, witness: restores.Witness) -> None:
    """Without events, nothing else would notice it. Raises NotCommitted."""
    try:
        await lanes.read(admission.check, budget_s=CALL_S)
    except Refusal as refusal:
        health.failed(refusal)
        await witness.note(admission.recreated, admission.spared)
        raise
    await witness.note(admission.recreated, admission.spared)


async def _pause_in_outages(health: Health, consumer: EventConsumer, store: Store, probe: Probe) -> Never:
    while True:
        await health.until_outage(partial(store.recorded, ()))
        consumer.pause()
        await health.until_available(probe.passes)
        consumer.resume()


async def _run(
    consumer: EventConsumer, relay: Relay, watches: list[Coroutine[Any, Any, Never]], shutdown: Shutdown
) -> None:
    """Run the consumer, and the tasks that watch and stop it. All of them end before this returns."""
    # A watch only ends with an exception. The consumer must then end too, because nothing might resume it.
    needed = [asyncio.create_task(one, name="receiver-watch") for one in watches]
    running = asyncio.create_task(consumer.run(), name="receiver-consumer")
    stopping = [
        asyncio.create_task(_stop_at(shutdown.drain, consumer, DRAIN_S - CLOSE_S), name="receiver-drain"),
        asyncio.create_task(_stop_at(shutdown.hard, consumer, 0), name="receiver-hard-stop"),
    ]
    try:
        await asyncio.wait({running, *needed}, return_when=asyncio.FIRST_COMPLETED)
        if running.done() and not shutdown.hard.is_set():
            await relay.finish()
    finally:
        for task in (running, *needed, *stopping):
            task.cancel()
        await asyncio.wait({running, *needed, *stopping})
    for task in (*needed, running):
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
