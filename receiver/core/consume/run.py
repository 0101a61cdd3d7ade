"""Starts the event's path and the services beside it, and runs them until shutdown.

`receiver consume`, `receiver work` and `receiver.service` all call `consume`.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, NotCommitted
from orbit.mysql.locks import outlast_locks
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import monitoring
from orbit.runtime.retry import retry
from orbit.sdk import EventConsumer, OrbitClient, OrbitError
from orbit.sdk.usercode.functions import called
from receiver.core.consume.database import Database, open_database
from receiver.core.consume.path import open_event_path
from receiver.core.consume.services import Services
from receiver.core.consume.subscription import SubscriptionRefused as SubscriptionRefused  # noqa: PLC0414 - exported
from receiver.core.consume.subscription import find_subscription, retry_while_unavailable
from receiver.core.handler.router import Router
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.hangs import HangWatch
from receiver.core.observe.monitor import Monitor
from receiver.core.restore.gap import end_gap_if_empty
from receiver.core.restore.loading import wait_for_load
from receiver.core.setup.binding import bind
from receiver.core.setup.connections import warn_of_limit
from receiver.core.setup.last_handler import record_configured_handler
from receiver.core.setup.node import check_node
from receiver.core.setup.startup import check_handler_session
from receiver.core.setup.tables import ALL_TABLES, INBOX_ONLY_ADVICE, INBOX_ONLY_EFFECT, with_mode

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Callable
    from contextlib import AbstractAsyncContextManager
    from typing import TypeAlias

    from orbit.mysql.lane import Lane
    from orbit.runtime.monitor import Address
    from orbit.runtime.shutdown import Shutdown
    from orbit.sdk import ConsumerCounts
    from receiver.core.config.retention import Retention
    from receiver.core.handler.transaction import OnResult
    from receiver.core.settings import ConsumeSettings

    ServePage: TypeAlias = Callable[[ConsumeSettings, OrbitClient, Monitor], AbstractAsyncContextManager[Address]]

DRAIN_S: Final = 10.0
CLOSE_S: Final = 2.0
"""Time at the end of the drain for closing the connections. A WebSocket whose other side hangs needs 1 s of it."""

_log: Final = get_logger("receiver.consume.run")  # users' filters know this name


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

    Raises CannotListen, StartRefused, SubscriptionRefused, BindingRefused, DatabaseRefused, SettingsError, OrbitError
    or DatabaseError before it takes any deliveries, and OrbitError if Orbit permanently refuses this consumer. During
    outages of Orbit or the database, while a backup locks the tables, and while a dump is half loaded, it waits.
    """

    async def decide_mode() -> None:
        nonlocal settings
        await wait_for_load(settings.dsn)
        settings = await with_mode(
            settings, writes=ALL_TABLES, inbox_suffices=settings.handler is None and page is None
        )

    client = OrbitClient(settings.url, settings.credentials)  # first, so that a wrong setting is not hidden by a wait
    if not await shutdown.unless(outlast_locks(decide_mode, _log_wait)):
        _log.info("stopped before any delivery was taken")
        return
    async with (
        HangWatch(shutdown.drain, settings.call_timeout_s).watching() as hangs,
        client,
        open_database(settings) as database,
        open_event_path(settings, client, database, draining=shutdown.drain) as path,
        aclosing(
            Services(settings, client, database, path, shutdown.drain, hangs=hangs, has_metrics=http is not None)
        ) as services,
        AsyncExitStack() as stack,
    ):
        if http is not None:
            await stack.enter_async_context(monitoring(http, services.monitor.pages))
        if page is not None:
            address = await stack.enter_async_context(page(settings, client, services.monitor))
            _log.info("page", url=f"http://{address}/")
        retention = settings.retention if applies_retention else None
        run_checks = partial(_run_startup_checks, client, settings, database, retention)
        checked = await shutdown.unless(outlast_locks(run_checks, _log_wait))
        if not (checked and await services.start(shutdown, applies_retention=applies_retention)):
            _log.info("stopped before any delivery was taken")
            return
        _log.info(
            "consuming",
            subscription_id=settings.subscription_id,
            queue_id=settings.credentials.queue_id,
            consumer_name=settings.consumer_name,
            handler=_name_in_log(settings.handler),
            batch_size=settings.batch_size,
            in_order=settings.in_order,
        )
        try:
            async with while_ready(services.monitor):
                await _run(path.consumer, services, shutdown)
        finally:
            _log_totals(path.consumer.counts, path.tally.outcomes)


def _log_wait(reason: str) -> None:
    _log.warning("waiting to start", service="database", reason=reason)


def _name_in_log(handler: OnResult | None) -> str:
    if handler is None:
        return "none"
    definition = type(handler) if isinstance(handler, Router) else called(handler)
    return definition.__qualname__.removesuffix(".__call__")


async def _run_startup_checks(
    client: OrbitClient, settings: ConsumeSettings, database: Database, retention: Retention | None
) -> None:
    """Check the subscription and the database, and bind them to each other, before any delivery is taken.

    The binding keeps a process with the wrong database from acknowledging these events. Safe to repeat.
    """
    probe, admission = database.probe, database.admission
    await retry_while_unavailable(partial(check_node, client))
    subscription = await retry_while_unavailable(partial(find_subscription, client, settings))
    for check in probe.checks().values():
        await check()
    await warn_of_limit(probe.lane, settings)
    if settings.handler is not None:
        await check_handler_session(probe.lane)
    if retention is not None:
        from receiver.core.retention.requirements import check_requirements  # `receiver consume` deletes nothing

        await retry_while_unavailable(partial(check_requirements, client, probe.lane), has_answered=True)
    binding = await retry_while_unavailable(partial(bind, client, probe.lane, settings, subscription))
    await admission.prepare(probe.lane, subscription, binding)
    if settings.inbox_only:
        _log.warning("no quarantine", effect=INBOX_ONLY_EFFECT, todo=INBOX_ONLY_ADVICE)
        return
    await retry(partial(database.fence.resume, probe.lane), _delay_in_outage)
    await _log_gap(client, probe.lane, settings)
    await record_configured_handler(client, probe.lane, settings, admission.earlier_names)
    if not admission.earlier_names and (names := await probe.other_names()):
        # A new receiver name can be intended. But if it is a mistake, results end up where nobody looks for them.
        _log.warning("no events under this name", consumer_name=settings.consumer_name, others=", ".join(names))


def _delay_in_outage(error: Exception, tries: int) -> float | None:
    """The fence's row can be locked by another instance whose COMMIT hangs. No delivery is taken without the fence."""
    if not (isinstance(error, CommitUnconfirmed) or (isinstance(error, NotCommitted) and error.kind.is_transient)):
        return None
    _log.warning("database still unavailable", errno=error.errno, kind=str(error.kind), reason=str(error), probes=tries)
    return 1.0


async def _log_gap(client: OrbitClient, lane: Lane, settings: ConsumeSettings) -> None:
    with suppress(OrbitError, DatabaseError):  # `receiver status` reports it too
        if gap := await end_gap_if_empty(client, lane, settings.scope, settings.subscription_id):
            _log.error("results missed", at_least=gap.missed, since=gap.since, command="receiver status")


async def _run(consumer: EventConsumer, services: Services, shutdown: Shutdown) -> None:
    """Run the consumer, the background loops, and the tasks that stop it. All of them end before this returns."""
    # A background loop only ends with an exception. The consumer must then end too, because nothing might resume it.
    background_tasks = [asyncio.create_task(loop, name="receiver-watch") for loop in services.loops()]
    running = asyncio.create_task(consumer.run(), name="receiver-consumer")
    stopping = [
        asyncio.create_task(_stop_on_signal(shutdown.drain, consumer, DRAIN_S - CLOSE_S), name="receiver-drain"),
        asyncio.create_task(_stop_on_signal(shutdown.hard, consumer, 0), name="receiver-hard-stop"),
    ]
    try:
        await asyncio.wait({running, *background_tasks}, return_when=asyncio.FIRST_COMPLETED)
        if running.done() and not shutdown.hard.is_set():
            await services.finish()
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
