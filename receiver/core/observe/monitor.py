"""The monitoring endpoints of a running receiver: `/metrics` for Prometheus, and the probes `/livez` and `/readyz`.

Values from the database are kept in `CachedValue` objects, so frequent scrapes add no load.

docs/reference/metrics.md explains each check. The manual's list of metrics is generated from the help texts.

An event is *in doubt* if its COMMIT got no answer.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from importlib.metadata import version
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.mysql.errors import BUDGET_SPENT, DatabaseError
from orbit.runtime import metrics
from orbit.runtime.advice import as_typed
from orbit.runtime.monitor import alive, health
from orbit.runtime.recent import CachedValue
from orbit.sdk import OrbitError
from receiver.core.inbox.lag import OTHER_SESSION, Lag
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.hangs import HangWatch
from receiver.core.observe.service import Service

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from prometheus_client.metrics_core import Metric

    from orbit.mysql.pool import LanePool
    from orbit.runtime.monitor import Page, Pages
    from orbit.sdk import EventConsumer
    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.inbox.health import Health
    from receiver.core.inbox.store import Store
    from receiver.core.observe.backlog import Backlog
    from receiver.core.observe.lag import LagWatch
    from receiver.core.observe.tally import Tally
    from receiver.core.quarantine.keeper import QuarantineWriter
    from receiver.core.quarantine.rows import Quarantine
    from receiver.core.restore.watch import LossWatch

DATABASE_TIMEOUT_S: Final = 2.0
"""The database must answer within this time."""

DATABASE_CHECK_INTERVAL_S: Final = 1.0
"""The database is checked at most this often, however many requests there are."""

MAX_IN_DOUBT_PER_QUERY: Final = 64
"""One query looks up at most this many events in doubt."""

COUNT_INTERVAL_S: Final = 10.0
"""Rows and tasks are counted at most this often."""

COUNT_TIMEOUT_S: Final = 4.0
"""Failed results must be counted within this time, which leaves room in Prometheus's 10 s for a scrape."""

_DEFAULT_OUTAGE_REASON: Final = (
    "the database is tested until they can. It refuses them or confirms no COMMIT; the log has the reason"
)
"""This continues the words "events cannot be stored; " in `Monitor.checks`."""

ServiceT = TypeVar("ServiceT", bound=Service)


class Monitor:
    """Builds metrics and health checks from a receiver's parts.

    It only reads them, with one exception: the database check marks events in doubt as stored if it finds them.
    """

    def __init__(
        self,
        *,
        consumer: EventConsumer,
        store: Store,
        quarantine: Quarantine | None,
        keeper: QuarantineWriter | None,
        lanes: LanePool,
        database: Health,
        tally: Tally,
        mistakes: Mistakes,
        draining: asyncio.Event,
        loss: LossWatch,
        read_backlog: Callable[[], Awaitable[Backlog]] | None = None,
        hangs: HangWatch | None = None,
        lag: LagWatch | None = None,
    ) -> None:
        self.services: list[Service] = []
        self.consumer = consumer
        self._store = store
        self._quarantine = quarantine
        self._quarantine_writer = keeper
        self.lanes = lanes
        self.hosts = lanes.hosts
        """What the receiver's connections know about the database's primary."""
        self.health = database
        self.tally = tally
        self._mistakes = mistakes
        self.loss = loss
        self._draining = draining
        self._database_problem = CachedValue(self._check_database, every_s=DATABASE_CHECK_INTERVAL_S)
        self._quarantine_count = CachedValue(self._count_quarantined, every_s=COUNT_INTERVAL_S)
        self._read_backlog = read_backlog
        self._failed_count = CachedValue(self._count_failed, every_s=COUNT_INTERVAL_S)
        self._extra_checks: dict[str, Callable[[], str | None]] = {}
        self._lag = lag
        self.hangs = hangs or HangWatch(draining)

    @property
    def pages(self) -> Pages:
        """The functions that answer the HTTP requests, by path."""
        return {"/metrics": self.metrics, "/livez": self.alive, "/readyz": self.ready}

    async def close(self) -> None:
        """Cancel the queries that are running."""
        await self._database_problem.close()
        await self._quarantine_count.close()
        await self._failed_count.close()
        for service in self.services:
            await service.close()

    def service(self, kind: type[ServiceT]) -> ServiceT:
        """Return a feature's service, which this receiver must have."""
        return next(service for service in self.services if isinstance(service, kind))

    def add_check(self, name: str, problem: Callable[[], str | None]) -> None:
        """Let the readiness depend on another part of the process too. `problem` returns None if all is well."""
        self._extra_checks[name] = problem

    async def checks(self) -> dict[str, str | None]:
        """Return the readiness checks by name, each with its problem, or with None if it passes.

        If all pass, events can be stored and acknowledged now. The check "database" sends a query of its own, whereas
        "outage" reports that storing has failed, and is paused until a test of the database passes. So a database that
        answers queries but confirms no COMMIT only fails the second.
        """
        database = await self._database_problem.get()
        failure = self.tally.handler_failure
        outage = (
            f"events cannot be stored; {self.health.reason or _DEFAULT_OUTAGE_REASON}" if self.health.outage else None
        )
        return {
            "database": database and as_typed(database),
            "orbit": None if self.consumer.connected else "not connected",
            "outage": outage and as_typed(outage),
            "handler": None if failure is None else f"your handler fails: {failure}",
            "draining": "the receiver is about to stop" if self._draining.is_set() else None,
            **{name: problem() for name, problem in self._extra_checks.items()},
            **({"progress": hang} if (hang := self.hangs.problem) else {}),
        }

    async def alive(self) -> Page:
        """Answer 200, or 503 if the process needs a restart."""
        return await alive(self.hangs.restart_reason())

    async def ready(self) -> Page:
        """Answer 200 if there are no problems, otherwise 503 with them."""
        return health(await self.checks())

    async def metrics(self) -> Page:
        """Answer with the current values, also those of the services."""
        further = (service.metrics(self._database_answers) for service in self.services)
        own, texts = await asyncio.gather(self._own_metrics(), asyncio.gather(*further))
        return replace(own, body=own.body + b"".join(texts))

    async def _own_metrics(self) -> Page:
        # The database check settles the events in doubt that are stored, so that the metrics do not report them.
        if self.health.in_doubt:
            await self._database_problem.get()
        quarantined, failed = await asyncio.gather(self.quarantined(), self._failed_count.get())
        return metrics.page(self._event_metrics(quarantined, failed))

    async def _database_answers(self) -> bool:
        """Whether further queries are worth a try, because there is no outage, and the first one has succeeded."""
        return await self.quarantined() is not None

    async def quarantined(self) -> int | None:
        """Return how many refused events wait in the quarantine, or None if that is not known."""
        return None if self.health.outage else await self._quarantine_count.get()

    async def _check_database(self) -> str | None:
        """Return why the database cannot be used, or None.

        The query also settles the events in doubt that it finds in the inbox. A row that can be read is committed, so
        there is no need to wait for the event's next delivery.
        """
        try:
            event_ids = list(islice(self.health.in_doubt, MAX_IN_DOUBT_PER_QUERY))
            self.health.record_settled(await self._store.recorded(event_ids, budget_s=DATABASE_TIMEOUT_S))
        except DatabaseError as error:
            if error.reason == BUDGET_SPENT:
                return f"no answer within {DATABASE_TIMEOUT_S:.0f} s"
            return str(error)
        return None

    async def _count_quarantined(self) -> int | None:
        """Count the refused events that wait for an operator, or return None if the query fails."""
        if self._quarantine is None:
            return None
        try:
            return len(await self._quarantine.open_delivery_ids(budget_s=DATABASE_TIMEOUT_S))
        except DatabaseError:
            return None

    async def _count_failed(self) -> int | None:
        """Count the failed results as `status` does, or return None if Orbit does not answer."""
        if self._read_backlog is None or not self.consumer.connected:
            return None
        try:
            async with asyncio.timeout(COUNT_TIMEOUT_S):
                return (await self._read_backlog()).failed.total
        except (OrbitError, TimeoutError):
            return None

    def _event_metrics(self, quarantined: int | None, failed: int | None) -> Iterator[Metric]:
        counts, tally, load = self.consumer.counts, self.tally, self.lanes.load
        yield metrics.counter(
            "receiver_events_total",
            "Events by outcome: applied, stale, duplicate, event_conflict, version_conflict, invalid, handler_failed,"
            " unconfirmed, unavailable.",
            {str(outcome): tally.outcomes[outcome] for outcome in Outcome},
            "outcome",
        )
        yield metrics.gauge(
            "receiver_recent_events",
            "Events of the last 15 minutes, by whether they were stored.",
            {"stored": tally.recent_totals.stored, "not_stored": tally.recent_totals.others},
            "result",
        )
        yield metrics.histogram(
            "receiver_event_age_seconds",
            "Time from the change of a task to the COMMIT of its event. Needs synchronised clocks.",
            tally.ages,
        )
        yield metrics.histogram(
            "receiver_apply_duration_seconds", "Time from taking an event to its COMMIT.", tally.durations
        )
        yield metrics.gauge(
            "receiver_last_applied_timestamp_seconds",
            "When an event last updated a view, in Unix time; 0 if none has since the start.",
            tally.last_applied_at,
        )
        yield metrics.counter(
            "receiver_last_attempts_total",
            "Events that were not stored in their last attempt, so that the platform gives them up.",
            tally.last_attempts,
        )
        yield metrics.histogram(
            "receiver_attempts_left",
            "Attempts that were left when an event was not stored.",
            tally.attempts_left,
        )
        yield metrics.counter(
            "receiver_handler_mistakes_total",
            "Writes of the handler that were not part of their event's transaction.",
            self._mistakes.count,
        )
        if self._lag is not None:
            lag = self._lag.latest or Lag(0, OTHER_SESSION)
            yield metrics.gauge(
                "receiver_lag_seconds",
                "How long the oldest result has waited for earlier calls, with the type of task that takes most of the"
                " time, and its function's line. Both are empty for a lock of another session, and if none waits.",
                {(lag.cause.task_type, lag.cause.line): lag.seconds},
                "task_type",
                "line",
            )
        if self.loss.missing is not None:
            lost = self.loss.missing + self.loss.lost_for_good
            yield metrics.gauge(
                "receiver_missing_events",
                "A lower bound on acknowledged events that are not stored. Those that Orbit has removed count until"
                " `receiver dismiss`. Absent before the first check.",
                lost,
            )
        if failed is not None:
            yield metrics.gauge(
                "receiver_failed_results",
                "Results that have failed, and are neither stored nor discarded, of all instances. Absent while Orbit"
                " does not answer.",
                failed,
            )
        if quarantined is not None:
            yield metrics.gauge(
                "receiver_quarantined_events", "Refused events that wait for a person, of all instances.", quarantined
            )
        yield metrics.counter(
            "receiver_quarantine_failures_total",
            "Refused events that could not be written to the quarantine, usually because it is full.",
            self._quarantine_writer.failed if self._quarantine_writer else 0,
        )
        yield metrics.counter(
            "receiver_commits_total", "Transactions that the database confirmed.", self.lanes.tally.committed
        )
        yield metrics.counter(
            "receiver_commit_unconfirmed_total", "COMMITs that got no answer.", self.lanes.tally.unconfirmed
        )
        yield metrics.gauge(
            "receiver_unconfirmed_events",
            "Events of which it is unknown whether they are stored.",
            len(self.health.in_doubt),
        )
        yield metrics.gauge(
            "receiver_oldest_unconfirmed_seconds",
            "Age of the oldest event whose COMMIT is unconfirmed; 0 without any.",
            self.health.oldest_doubt_s,
        )
        yield metrics.gauge(
            "receiver_inflight_events",
            "Deliveries in hand. Those that wait for a transaction count as storing, so waiting is always 0.",
            {"waiting": counts.waiting, "storing": counts.running, "acknowledging": counts.pending},
            "state",
        )
        yield metrics.counter(
            "receiver_acks_total",
            "Acknowledgements by Orbit's response. A refused one came too late, so its event is redelivered.",
            {"accepted": counts.acknowledged, "refused": counts.refused},
            "result",
        )
        yield metrics.counter(
            "receiver_released_total", "Deliveries given back without losing an attempt.", counts.released
        )
        yield metrics.gauge("receiver_connected", "1 while a session with Orbit is open.", self.consumer.connected)
        yield metrics.counter("receiver_reconnects_total", "Sessions after the first.", counts.reconnects)
        has_outage = self.health.outage or self.tally.handler_failure is not None
        yield metrics.gauge(
            "receiver_outage", "1 while events cannot be stored, or the handler keeps failing.", has_outage
        )
        yield metrics.gauge(
            "receiver_db_pool_connections",
            "Slots of the connection pool, by use.",
            {"writing": load.writing, "reading": load.reading, "free": load.free},
            "state",
        )
        yield metrics.counter("receiver_db_connects_total", "Database connections opened.", self.lanes.tally.opened)
        yield metrics.gauge("receiver_build_info", "1, with the version.", {version("result-inbox"): 1}, "version")
