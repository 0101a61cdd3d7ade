"""The receiver's main loop: receive the deliveries of one subscription, store each event, and acknowledge it after
COMMIT.

`receiver consume`, `receiver work` and `receiver.service` all call `consume`. It connects these parts, checks the
database and the subscription, and runs until shutdown:

EventConsumer, DeliveryHandler   receive deliveries from Orbit, and acknowledge or release them
InboxQueue, Store                store the events in batches, and call the user's handler in the same transaction
Quarantine, QuarantineWriter     the dead-letter table for events that were refused
EarlyRetry                       retries failed events once their cause may be fixed
Relay                            submits the tasks in the outbox table to Orbit
Fence                            keeps raising a timestamp in the database; a lower one shows a restore
OwnRetries                       releases or discards a delivery as an `exactly_once` task's own retry rules say
Admission                        checks that this receiver may store events in this database
Probe                            tests the database at the start and during an outage
LossWatch, Recovery              find the acknowledged events that a restore has lost, and replay them
Monitor, Tally                   metrics and health checks

A `Lane` is one database connection, and a `LanePool` is a pool of them. The `allowance` limits how many connections all
of them keep open together.

An event is a task's result, and a delivery is Orbit's record of sending it to this receiver. The user's handler
is a plain function, or an `App`, which defines tasks together with the functions that handle their results. A
*restore* loads a backup into the database, which so loses the events that were stored after that backup. An *embedded*
Orbit keeps its own tables in that same database. `settings.scope` is the receiver's name and queue, which select its
rows in the tables, and `earlier_names` are the names that it has had before.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.protocol.backoff import reconnect_delay
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import monitoring
from orbit.sdk import EventConsumer, HTTPError, InvalidResponse, OrbitClient, TransportError
from orbit.sdk.events.handling import SetHandler
from orbit.sdk.usercode.functions import called
from receiver.app.back_pressure import BackPressure
from receiver.app.definition import App
from receiver.app.gate import gate_of
from receiver.consume.deliveries import DeliveryHandler
from receiver.consume.early_retry import EarlyRetry
from receiver.consume.own_retries import OwnRetries
from receiver.embedded.halt import halt_after_restore
from receiver.flows.checks import JoinChecker
from receiver.handler.router import Router, has_batches
from receiver.inbox.outcome import Outcome
from receiver.inbox.queue import InboxQueue
from receiver.inbox.store import Store
from receiver.observe.embedded_node import EmbeddedNodeClient
from receiver.observe.mistakes import keep_recording_mistakes, record_configured_handler
from receiver.observe.monitor import Monitor
from receiver.observe.tally import Tally
from receiver.observe.task_counts import count_waiting
from receiver.outbox.relay import Relay
from receiver.quarantine.keeper import QuarantineWriter
from receiver.quarantine.rows import Quarantine
from receiver.repair.prune.requirements import check_requirements
from receiver.repair.prune.retention import RetentionJob
from receiver.repair.verify.examine import are_tables_consistent
from receiver.repair.verify.rules import Scope
from receiver.restore.derived_tasks import compare_derived_tasks
from receiver.restore.fence import Fence
from receiver.restore.loss import LossCheck
from receiver.restore.recovery import Recovery
from receiver.restore.watch import LossWatch
from receiver.setup.admission import Admission
from receiver.setup.binding import bind
from receiver.setup.connections import warn_of_limit
from receiver.setup.probe import Probe
from receiver.setup.senders import TAKE_OVER_ADVICE, describe_other_senders, read_other_senders
from receiver.setup.startup import check_handler_tables
from receiver.setup.subscribe import with_subscription

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Awaitable, Callable, Coroutine
    from contextlib import AbstractAsyncContextManager
    from typing import Never, TypeAlias

    from orbit.protocol.events.event import Event
    from orbit.runtime.monitor import Address
    from orbit.runtime.shutdown import Shutdown
    from orbit.sdk import ConsumerCounts, Subscription
    from receiver.config.retention import Retention
    from receiver.handler.transaction import OnResult
    from receiver.inbox.health import Health
    from receiver.settings import ConsumeSettings

    ServePage: TypeAlias = Callable[[ConsumeSettings, OrbitClient, Monitor], AbstractAsyncContextManager[Address]]

MAX_IN_FLIGHT: Final = 768
"""The most deliveries that a receiver holds: a batch that arrives, one in a transaction, and one being acknowledged."""
MAX_IN_FLIGHT_UNBATCHED: Final = 256
"""The limit instead of MAX_IN_FLIGHT if the handler is called once for each event. That is slower, so the rest of the
subscription's window (Orbit's limit on unacknowledged deliveries) is left to other receivers."""
MAX_IN_FLIGHT_BYTES: Final = 16 * 1024 * 1024
"""The most bytes of events that a receiver holds: enough for 64 results of the largest size."""
DRAIN_S: Final = 10.0
CLOSE_S: Final = 2.0
"""Time at the end of the drain for closing the connections. A WebSocket whose other side hangs needs 1 s of it."""
UNAVAILABLE_STATUSES: Final = frozenset({502, 503, 504})
"""With these statuses, Orbit or a proxy in front of it says that Orbit is not available now."""
MAX_RETRY_AFTER_S: Final = 60.0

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
    applies_retention: bool = False,
) -> None:
    """Consume until the first signal of `shutdown`, then drain for at most 10 s. A second signal ends it at once.

    With `http`, serve metrics and health checks at that address. With `page`, serve the web pages. The context
    `while_ready` lasts from when all checks have passed until the end of the drain. `settings` must have the
    subscription's id; see `resolve_subscription`. With `applies_retention`, delete old rows as the settings say, and
    Celery's expired results.

    Raises CannotListen, SubscriptionRefused, BindingRefused, DatabaseRefused, SettingsError, OrbitError or
    DatabaseError before it takes any deliveries, and OrbitError if Orbit permanently refuses this consumer. During
    outages of Orbit or the database, it waits.
    """
    dsn, allowance, transactions = settings.dsn, settings.allowance, settings.transactions
    # When a restore begins, the receiver pauses. It exits instead if an embedded Orbit's tables are restored too.
    fence = Fence(settings, halt_after_restore if settings.embedded else None)
    # The fence looks for a restore at the end of each transaction that stores events, and on each new connection.
    admission = Admission(settings, require_fence=fence.require, check_server=fence.check_server)
    # The lanes share `hosts`, so that they agree on the database's primary server, and run the same checks on it.
    # With an embedded Orbit, `guard` also makes transactions begin by reading the fence.
    hosts = Hosts(dsn.hosts, admit=admission.admit_connection, guard=fence.guard)
    async with (
        OrbitClient(settings.url, settings.credentials) as client,
        LanePool(dsn, transactions, name="receiver", hosts=hosts, allowance=allowance) as lanes,
        Lane(dsn, name="receiver-probe", hosts=hosts, allowance=allowance) as probe_lane,
        Lane(dsn, name="receiver-quarantine", hosts=hosts, allowance=allowance) as quarantine_lane,
        AsyncExitStack() as stack,
    ):
        # First, the path of an event: the consumer receives it, and `delivery_handler` puts it into the queue, which
        # passes it to the store. If it is refused, it goes to the quarantine.
        # `for_store` has the scope, the user's handler, and the admission's check for each transaction.
        probe = Probe(probe_lane, **admission.for_store)
        store = Store(lanes, **admission.for_store)
        quarantine = Quarantine(lanes, **settings.scope)
        concurrency = min(transactions, settings.max_concurrent_calls or transactions)
        queue = InboxQueue(
            store,
            concurrency,
            batch_size=settings.batch_size,
            draining=shutdown.drain,
            find_discarded=quarantine.discarded_among,
            observer=_apply_back_pressure(settings.handler, concurrency),
        )
        await stack.enter_async_context(queue)
        quarantine_writer = QuarantineWriter(Quarantine(quarantine_lane, **settings.scope))
        await stack.enter_async_context(quarantine_writer.running())
        tally = Tally()
        delivery_handler = DeliveryHandler(
            queue,
            tally,
            quarantine_writer.keep,
            own_retries=OwnRetries(client, quarantine),
            name=settings.consumer_name,
            subscription_id=settings.subscription_id,
        )
        consumer = EventConsumer(
            client,
            settings.subscription_id,
            # A SetHandler gets many deliveries in one call, instead of one at a time.
            SetHandler(delivery_handler, MAX_IN_FLIGHT, MAX_IN_FLIGHT_BYTES),
            concurrency=MAX_IN_FLIGHT
            if settings.handler is None or has_batches(settings.handler)
            else MAX_IN_FLIGHT_UNBATCHED,
            prefetch=0,
            renew_s=0,  # a transaction is much shorter than a lease, and the queue keeps all tries within it
            on_invalid=delivery_handler.invalid,
        )
        # Second, the parts that work in the background. None of them is started yet.
        early_retry = EarlyRetry(client, settings.subscription_id, queue, quarantine, tally, admission=admission)
        loss_check = LossCheck(client, lanes, settings.scope, settings.subscription_id)
        relay = Relay(
            client,
            lanes,
            # Up to which time Orbit has deleted old tasks. Sending an outbox row that old could run its task twice.
            _nothing_removed if settings.embedded else loss_check.permanent_losses.removed_until,
            shutdown.drain,
            _blocked_rows_check(client, lanes, settings, admission),
            # The relay may put off writing Orbit's task ids into the outbox. This says, by a task's name, that it must
            # not, because the application may soon look up that task's result by the id.
            is_awaited=settings.handler.needs_row_at_once if isinstance(settings.handler, App) else lambda _: False,
        )
        check_tables = partial(are_tables_consistent, dsn, Scope(**settings.scope), allowance)
        recovery = Recovery(client, lanes, settings, admission, fence, queue.health, check_tables)
        # In each round, the watch first lets `before_check` pause the receiver if storing is forbidden, and then looks
        # for acknowledged events that the database lacks. If there are some, `check_loss` pauses the receiver if a
        # restore is running. Otherwise, `replay_missing` fetches them from Orbit again, if the settings allow that.
        loss_watch = LossWatch(
            loss_check,
            lanes,
            recovery.replay_missing if settings.replays_automatically else None,
            recovery.before_check,
            embedded=settings.embedded,
            on_complete=fence.note_complete,
            on_loss=recovery.check_loss if settings.replays_automatically else None,
        )
        stack.push_async_callback(loss_watch.close)
        monitor = Monitor(
            loss=loss_watch,
            relay=relay,
            consumer=consumer,
            store=store,
            quarantine=quarantine,
            keeper=quarantine_writer,
            lanes=lanes,
            database=queue.health,
            tally=tally,
            mistakes=settings.mistakes,
            draining=shutdown.drain,
            count_waiting=partial(count_waiting, client, settings.handler),
            node=EmbeddedNodeClient(settings) if settings.embedded else None,
        )
        stack.push_async_callback(monitor.close)
        if http is not None:
            await stack.enter_async_context(monitoring(http, monitor.pages))
        if page is not None:
            address = await stack.enter_async_context(page(settings, client, monitor))
            _log.info("page", url=f"http://{address}/")
        retention = settings.retention if applies_retention else None
        # Third, the startup. `shutdown.unless` cancels a step and returns False if a signal comes first.
        checked = await shutdown.unless(_run_startup_checks(client, settings, probe, admission, retention, relay=relay))
        if not (checked and await shutdown.unless(loss_watch.start()) and await shutdown.unless(early_retry.start())):
            _log.info("stopped before any delivery was taken")
            return
        _log.info(
            "consuming",
            subscription_id=settings.subscription_id,
            queue_id=settings.credentials.queue_id,
            consumer_name=settings.consumer_name,
            handler=_name_in_log(settings.handler),
            batch_size=settings.batch_size,
        )
        # Last, consume until the shutdown, with the background loops beside the consumer.
        try:
            async with while_ready(monitor):
                outages = _pause_in_outages(queue.health, consumer, store, probe, partial(fence.advance, lanes))
                # Mistakes are misuses by the handler, such as a write outside of the event's transaction.
                mistakes = keep_recording_mistakes(settings.mistakes, lanes, settings.scope)
                fence_updates = fence.follow_storing(lanes)  # raises the fence soon after events were stored
                background_loops = [
                    outages,
                    early_retry.run(embedded=settings.embedded),
                    early_retry.follow_requests(shutdown.drain),  # carries out the retries that operators ask for
                    mistakes,
                    relay.run(),
                    *([relay.leadership.run(allowance, shutdown.drain)] if relay.may_send else []),
                    fence_updates,
                    allowance.close_spare(),  # closes the idle connections that a burst has left
                ]
                if applies_retention:
                    retention_job = RetentionJob(client, lanes, settings, fence.check, admission.earlier_names)
                    background_loops.append(retention_job.run(retention))
                await _run(consumer, relay, background_loops, shutdown)
        finally:
            _log_totals(consumer.counts, tally.outcomes)


async def resolve_subscription(settings: ConsumeSettings) -> ConsumeSettings:
    """Return the settings with the subscription's id, waiting while Orbit is not available. Safe to cancel."""
    return await retry_while_unavailable(partial(with_subscription, settings))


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


async def retry_while_unavailable(call: Callable[[], Awaitable[T]], *, has_answered: bool = False) -> T:
    """Make a call that is safe to repeat. While Orbit or a proxy answers that Orbit is not available, try again.

    No answer at all may mean a wrong address, so that is only waited out if Orbit `has_answered` before.
    """
    failures = 0
    while True:
        try:
            return await call()
        except (HTTPError, InvalidResponse, TransportError) as error:
            if not (
                error.status in UNAVAILABLE_STATUSES if isinstance(error, HTTPError | InvalidResponse) else has_answered
            ):
                raise
            retry_after_s = min(getattr(error, "retry_after_s", None) or 0.0, MAX_RETRY_AFTER_S)
            delay_s = retry_after_s + reconnect_delay(failures, random.random())  # noqa: S311 - spreads retries, guards nothing
            reason = error.reason if isinstance(error, InvalidResponse) else str(error)
        failures += 1
        _log.warning("Orbit is not available yet", reason=reason, delay_s=round(delay_s, 3))
        await asyncio.sleep(delay_s)


def _apply_back_pressure(handler: OnResult | None, transactions: int) -> BackPressure | None:
    """Make an App's worker in this process slow down while too many `exactly_once` tasks wait to run here.

    The function (body) of such a task runs in the transaction that stores its result, so a worker can take these tasks
    faster than they are run. The `InboxQueue` reports its load to the returned object, and the worker reads it through
    the App's `gate`.
    """
    if not isinstance(handler, App) or not handler.has_bodies:
        return None
    gate = gate_of(handler)
    gate.back_pressure = BackPressure(transactions)
    return gate.back_pressure


def _blocked_rows_check(
    client: OrbitClient, lanes: LanePool, settings: ConsumeSettings, admission: Admission
) -> Callable[[], Awaitable[int]] | None:
    """Return the function by which the relay checks whether tasks that wait for others can start, or None.

    It needs an App as the handler: only then does a task's stored state prove that its result function has committed.
    """
    if not isinstance(settings.handler, App):
        return None
    return JoinChecker(
        lanes,
        settings.credentials.queue_id,
        lambda: [settings.consumer_name, *admission.earlier_names],
        partial(compare_derived_tasks, client, lanes),
    ).check_due


async def _nothing_removed() -> None:
    """Return None, which tells the relay that Orbit has not removed any old tasks.

    A restore can bring back outbox rows that were already submitted. A separate Orbit may have removed those tasks and
    their idempotency keys since, so the relay asks up to which time it has. An embedded Orbit is restored together with
    the outbox, so that cannot happen, and this function replaces the query.
    """


def _name_in_log(handler: OnResult | None) -> str:
    if handler is None:
        return "none"
    definition = type(handler) if isinstance(handler, Router) else called(handler)
    return definition.__qualname__.removesuffix(".__call__")


async def _run_startup_checks(
    client: OrbitClient,
    settings: ConsumeSettings,
    probe: Probe,
    admission: Admission,
    retention: Retention | None,
    *,
    relay: Relay,
) -> None:
    """Check the subscription and the database, and bind them to each other, before any delivery is taken.

    The binding is Orbit's record of which receiver and database the subscription belongs to. It keeps a process with
    the wrong database from acknowledging these events.
    """
    subscription = await retry_while_unavailable(partial(find_subscription, client, settings))
    for check in probe.checks().values():
        await check()
    await warn_of_limit(probe.lane, settings)
    if settings.handler is not None:
        await check_handler_tables(probe.lane)
    if retention is not None:
        await retry_while_unavailable(partial(check_requirements, client, probe.lane), has_answered=True)
    binding = await retry_while_unavailable(partial(bind, client, probe.lane, settings, subscription))
    if other_senders := await read_other_senders(probe.lane, settings):
        relay.may_send = False
        _log.warning("outbox not relayed", reason=describe_other_senders(other_senders), todo=TAKE_OVER_ADVICE)
    await admission.prepare(probe.lane, subscription, binding)
    await record_configured_handler(probe.lane, settings, admission.earlier_names)
    if not admission.earlier_names and (names := await probe.other_names()):
        # A new receiver name can be intended. But if it is a mistake, results end up where nobody looks for them.
        _log.warning("no events under this name", consumer_name=settings.consumer_name, others=", ".join(names))


async def _pause_in_outages(
    health: Health, consumer: EventConsumer, store: Store, probe: Probe, advance_fence: Callable[[], Awaitable[None]]
) -> Never:
    """Pause the consumer whenever the database is unavailable, and resume it when a probe succeeds."""

    async def is_outage_over(in_doubt: Event | None, probes: int) -> bool:
        # `in_doubt` is the last event whose COMMIT got no answer, and `probes` counts the probes so far.
        # Raise the fence first, because that is how it notices that the database was dropped for a restore, or that an
        # operator has ended the restore with a replay. An error is left to the probe, which logs what is wrong.
        with suppress(DatabaseError):
            await advance_fence()
        return await probe.is_outage_over(in_doubt, probes)

    while True:
        # Looking up no events serves as a ping, by which an idle receiver notices an outage.
        await health.until_outage(partial(store.recorded, ()))
        consumer.pause()
        await health.until_available(is_outage_over)
        consumer.resume()


async def _run(
    consumer: EventConsumer, relay: Relay, background_loops: list[Coroutine[Any, Any, Never]], shutdown: Shutdown
) -> None:
    """Run the consumer, the background loops, and the tasks that stop it. All of them end before this returns."""
    # A background loop only ends with an exception. The consumer must then end too, because nothing might resume it.
    background_tasks = [asyncio.create_task(loop, name="receiver-watch") for loop in background_loops]
    running = asyncio.create_task(consumer.run(), name="receiver-consumer")
    stopping = [
        asyncio.create_task(_stop_on_signal(shutdown.drain, consumer, DRAIN_S - CLOSE_S), name="receiver-drain"),
        asyncio.create_task(_stop_on_signal(shutdown.hard, consumer, 0), name="receiver-hard-stop"),
    ]
    try:
        await asyncio.wait({running, *background_tasks}, return_when=asyncio.FIRST_COMPLETED)
        if running.done() and not shutdown.hard.is_set():
            await relay.finish()  # lets it submit the tasks that it has already taken from the outbox
    finally:
        for task in (running, *background_tasks, *stopping):
            task.cancel()
        await asyncio.wait({running, *background_tasks, *stopping})
    for task in (*background_tasks, running):
        if not task.cancelled():
            await task


async def _stop_on_signal(signal: asyncio.Event, consumer: EventConsumer, drain_s: float) -> None:
    await signal.wait()
    _log.info("draining", at_most_s=drain_s)
    await consumer.stop(drain_s)


def _log_totals(consumer: ConsumerCounts, outcomes: Counter[Outcome]) -> None:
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
