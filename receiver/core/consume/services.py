"""The services beside the event's path: early retries, the watch for restores, retention, monitoring, and features'."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit.mysql.errors import DatabaseError
from orbit.runtime.advice import as_typed
from orbit.runtime.progress import watched
from orbit.sdk import OrbitClient
from receiver import features
from receiver.core.consume.database import Database
from receiver.core.consume.early_retry import EarlyRetry
from receiver.core.consume.leases import log_leased_results
from receiver.core.consume.path import EventPath
from receiver.core.inbox.store import Store
from receiver.core.observe.backlog import read_backlog
from receiver.core.observe.hangs import HangWatch
from receiver.core.observe.lag import LagWatch
from receiver.core.observe.mistakes import keep_recording_mistakes
from receiver.core.observe.monitor import Monitor
from receiver.core.repair.reports import keep_reporting_stored
from receiver.core.repair.verify.examine import are_tables_consistent
from receiver.core.repair.verify.rules import Scope
from receiver.core.restore.loss import LossCheck
from receiver.core.restore.recovery import Recovery
from receiver.core.restore.replayed import retrying
from receiver.core.restore.watch import LossWatch

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine
    from typing import Never

    from orbit.protocol.events.event import Event
    from orbit.runtime.shutdown import Shutdown
    from receiver.core.inbox.health import Health
    from receiver.core.observe.service import Service
    from receiver.core.retention.retention import RetentionJob
    from receiver.core.settings import ConsumeSettings


class Services:
    """Connects the services to the path. Nothing runs before `start` and `loops`.

    With only the two tables of `schema.sql`, there are just the monitor and the pause in outages.
    """

    def __init__(
        self,
        settings: ConsumeSettings,
        client: OrbitClient,
        database: Database,
        path: EventPath,
        draining: asyncio.Event,
        *,
        hangs: HangWatch,
        has_metrics: bool,
    ) -> None:
        self.settings, self.client, self.database, self._path = settings, client, database, path
        self.draining = draining
        self._early_retry = EarlyRetry(
            *(client, settings.subscription_id, path.queue, path.quarantine, path.tally),
            admission=database.admission,
            retrying=partial(retrying, client, settings.subscription_id, path.store, database.lanes),
        )
        self.loss_check = LossCheck(client, database.lanes, settings.scope, settings.subscription_id)
        self._loss_watch = self._create_loss_watch(self.loss_check)
        hangs.is_outage = lambda: path.queue.health.outage
        self.has_metrics = has_metrics
        self._lag_watch = LagWatch(path.queue.read_lag)
        self.monitor = self._create_monitor(hangs)
        database.fence.hold_back = self._loss_watch.hold_back
        database.fence.held_back = lambda: self._loss_watch.holds_back
        if settings.handler is not None:
            self.monitor.add_check("loss", lambda: as_typed(self._loss_watch.holds_back or "") or None)
        # The metrics cover the whole database, which other processes may use with other features.
        for feature in features.installed() if has_metrics else features.in_use():
            if not settings.inbox_only:
                feature.add_services(self)
        self._retention: RetentionJob | None = None

    async def start(self, shutdown: Shutdown, *, applies_retention: bool) -> bool:
        """Do what must precede the first delivery. Return False if a signal comes first."""
        if applies_retention:
            # `receiver consume` does not need this. A worker loads it now, before any task can run.
            from receiver.core.retention.retention import RetentionJob

            database = self.database
            self._retention = RetentionJob(
                self.client, database.lanes, self.settings, database.fence.check, database.admission.earlier_names
            )
        for service in self.monitor.services:
            if not await shutdown.unless(service.start()):
                return False
        for start in () if self.settings.inbox_only else (self._loss_watch.start, self._early_retry.start):
            if not await shutdown.unless(start()):
                return False
        self._pause_or_resume()
        return await shutdown.unless(log_leased_results(self.client, self.settings.subscription_id))

    def loops(self) -> list[Coroutine[Any, Any, Never]]:
        """Return the loops to run beside the consumer. Each must be `watched`, or it could hang unnoticed."""
        settings, database, path = self.settings, self.database, self._path
        lanes, fence = database.lanes, database.fence
        loops = [
            _pause_in_outages(path.queue.health, self._pause_or_resume, path.store, self._is_outage_over),
            watched("spare connections")(settings.allowance.close_spare)(),
        ]
        if settings.inbox_only:
            return loops
        loops += [
            self._early_retry.run(embedded=settings.embedded, is_held_back=self._is_held_back),
            self._early_retry.follow_requests(self.draining, self._is_held_back),
            path.standby.run(self._pause_or_resume),
            path.standby.follow_hand_overs(self._pause_or_resume),
            self._lag_watch.run(lanes, settings.scope, fence),
            keep_recording_mistakes(settings.mistakes, lanes, settings.scope),
            *(loop for service in self.monitor.services for loop in service.loops()),
            fence.follow_storing(lanes),
            keep_reporting_stored(
                self.client, lanes, settings, database.admission.earlier_names, every_s=self._loss_watch.every_s
            ),
        ]
        if self._retention is not None:
            loops.append(self._retention.run(settings.retention))
        return loops

    async def _is_outage_over(self, in_doubt: Event | None, probes: int) -> bool:
        # Raise the fence first, because that is how it notices a failover, that the database was dropped for a restore,
        # or that an operator has ended the restore with a replay. An error is left to the probe, which logs it.
        if not self.settings.inbox_only:
            with suppress(DatabaseError):
                await self.database.fence.advance(self.database.lanes)
        return await self.database.probe.is_outage_over(None if self._is_held_back() else in_doubt, probes)

    def _is_held_back(self) -> bool:
        return bool(self._loss_watch.holds_back)

    def add(self, service: Service) -> None:
        self.monitor.services.append(service)

    async def finish(self) -> None:
        """Let the features' services complete what is under way. Safe to cancel."""
        for service in self.monitor.services:
            await service.finish()

    async def aclose(self) -> None:
        """End what the monitor and the watch have started."""
        try:
            await self.monitor.close()
        finally:
            await self._loss_watch.close()

    def _pause_or_resume(self) -> None:
        if self._path.queue.health.outage or self._loss_watch.holds_back or self._path.standby.is_paused:
            self._path.consumer.pause()
        else:
            self._path.consumer.resume()

    def _create_loss_watch(self, loss_check: LossCheck) -> LossWatch:
        settings, database, health = self.settings, self.database, self._path.queue.health
        check_tables = partial(are_tables_consistent, settings.dsn, Scope(**settings.scope), settings.allowance)
        recovery = Recovery(
            self.client, database.lanes, settings, database.admission, database.fence, health, check_tables
        )
        return LossWatch(
            loss_check,
            recovery.replay_missing if settings.replays_automatically else None,
            recovery.before_check,
            embedded=settings.embedded,
            in_order=settings.handler is not None,
            on_hold_change=self._pause_or_resume,
            on_complete=database.fence.note_complete,
            on_loss=recovery.check_loss if settings.replays_automatically else None,
        )

    def _create_monitor(self, hangs: HangWatch) -> Monitor:
        settings, path = self.settings, self._path
        quarantine = None if settings.inbox_only else path.quarantine
        return Monitor(
            loss=self._loss_watch,
            read_backlog=partial(read_backlog, self.client, settings.subscription_id, quarantine),
            hangs=hangs,
            lag=self._lag_watch,
            consumer=path.consumer,
            store=path.store,
            quarantine=quarantine,
            keeper=path.quarantine_writer,
            lanes=self.database.lanes,
            database=path.queue.health,
            tally=path.tally,
            mistakes=settings.mistakes,
            draining=self.draining,
        )


@watched("outage check")
async def _pause_in_outages(
    health: Health,
    pause_or_resume: Callable[[], None],
    store: Store,
    is_outage_over: Callable[[Event | None, int], Awaitable[bool]],
) -> Never:
    """Pause the consumer whenever the database is unavailable, and resume it when a probe succeeds."""
    while True:
        # Looking up no events serves as a ping, by which an idle receiver notices an outage.
        await health.until_outage(partial(store.recorded, ()))
        pause_or_resume()
        await health.until_available(is_outage_over)
        pause_or_resume()
