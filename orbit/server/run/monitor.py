"""The metrics of one node, and of the database that all nodes share. The manual lists their help texts."""

from __future__ import annotations

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.protocol.events import frames as event_frames
from orbit.protocol.worker import frames as worker_frames
from orbit.runtime import metrics
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import monitoring
from orbit.runtime.recent import CachedValue
from orbit.server.records.depths import read_depths
from orbit.server.services.retention import TABLES

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
    from contextlib import AbstractAsyncContextManager
    from typing import TypeAlias

    from prometheus_client.metrics_core import Metric

    from orbit.runtime.monitor import Address, Page
    from orbit.server.platform import Platform
    from orbit.server.records.depths import Depths
    from orbit.server.run.sweep import Sweeper

    ServePage: TypeAlias = Callable[
        [Platform, Callable[[], Awaitable[Depths | None]]], AbstractAsyncContextManager[Address]
    ]

_log: Final = get_logger(__name__)

ASK_EVERY_S: Final = 10.0
"""The database is asked at most this often, however many requests there are."""

BUDGET_S: Final = 4.0


@asynccontextmanager
async def monitored(
    platform: Platform, sweeper: Sweeper, *, metrics: Address | None, page: ServePage | None
) -> AsyncIterator[None]:
    """Answer requests for metrics and serve the page inside this context, if they are given. Raises CannotListen."""
    async with AsyncExitStack() as stack:
        monitor = Monitor(platform, sweeper)
        stack.push_async_callback(monitor.close)
        if metrics is not None:
            await stack.enter_async_context(monitoring(metrics, {"/metrics": monitor.metrics}))
        if page is not None:
            bound = await stack.enter_async_context(page(platform, monitor.depths))
            _log.info("page", url=f"http://{bound}/")
        yield


class Monitor:
    """Reads the parts of a node, and the database."""

    def __init__(self, platform: Platform, sweeper: Sweeper) -> None:
        self._platform = platform
        self._sweeper = sweeper
        self._depths = CachedValue(self._ask, every_s=ASK_EVERY_S)

    async def close(self) -> None:
        """End a question to the database that is under way."""
        await self._depths.close()

    async def depths(self) -> Depths | None:
        """Return what waits in the database, at most ten seconds old, or None in an outage."""
        return await self._depths.get()

    async def metrics(self, *, of_process: bool = True) -> Page:
        """Answer with the current values. Those of the database are missing in an outage."""
        depths = await self.depths()
        shared = [] if depths is None else _shared(depths)
        up = metrics.gauge(
            "orbit_database_up", "1 if the database answered the last questions in time.", depths is not None
        )
        return metrics.page([*self._own(), up, *shared], of_process=of_process)

    async def _ask(self) -> Depths | None:
        try:
            return await self._platform.pool.read(read_depths, budget_s=BUDGET_S)
        except DatabaseError:
            return None

    def _own(self) -> Iterator[Metric]:
        tally, pool, groups = self._platform.tally, self._platform.pool, self._platform.commits.tally
        yield metrics.counter(
            "orbit_requests_total",
            "HTTP requests by status.",
            {str(status): number for status, number in sorted(tally.requests.items())},
            "status",
        )
        yield metrics.histogram("orbit_request_duration_seconds", "Time to answer an HTTP request.", tally.durations)
        yield metrics.gauge(
            "orbit_sessions",
            "Open WebSockets: pulse.worker.v1 for workers, pulse.events.v1 for consumers.",
            {frames.SUBPROTOCOL: tally.sessions[frames.SUBPROTOCOL] for frames in (worker_frames, event_frames)},
            "protocol",
        )
        yield metrics.counter("orbit_commits_total", "Transactions that the database confirmed.", pool.tally.committed)
        yield metrics.counter("orbit_commit_unconfirmed_total", "COMMITs that got no answer.", pool.tally.unconfirmed)
        yield metrics.gauge(
            "orbit_commits_stalled",
            "1 while nothing is written, because the database confirms no COMMIT.",
            pool.stalled,
        )
        yield metrics.counter("orbit_group_commits_total", "Transactions that batch commands.", groups.groups)
        yield metrics.counter("orbit_group_commands_total", "Commands in group commits.", groups.commands)
        yield metrics.counter(
            "orbit_group_wait_seconds_total", "Time that commands waited for their group commit.", groups.waited_s
        )
        yield metrics.gauge(
            "orbit_db_pool_connections",
            "Slots of the connection pool, by use.",
            {"writing": pool.load.writing, "reading": pool.load.reading, "free": pool.load.free},
            "state",
        )
        yield metrics.counter("orbit_db_connects_total", "Database connections opened.", pool.tally.opened)
        yield metrics.gauge(
            "orbit_sweeper_last_pass_timestamp_seconds",
            "Unix time of this node's last check for expired leases, normally every second; 0 before the first.",
            self._sweeper.last_pass,
        )
        yield metrics.counter(
            "orbit_removed_rows_total",
            "Rows of old tasks that this node removed.",
            {table: self._sweeper.retention.removed[table] for table in TABLES},
            "table",
        )
        yield metrics.counter(
            "orbit_schedule_occurrences_total",
            "Occurrences that this node handled: submitted, missed, overlap.",
            {outcome: tally.occurrences[outcome] for outcome in ("submitted", "missed", "overlap")},
            "outcome",
        )
        yield metrics.gauge("orbit_build_info", "1, with the version.", {version("result-inbox"): 1}, "version")


def _shared(depths: Depths) -> Iterator[Metric]:
    unacknowledged: Counter[tuple[str, str]] = Counter()
    pending_s: dict[str, float] = {}
    for subscription in depths.subscriptions:
        if subscription.enabled:
            # A queue can have several subscriptions.
            pending_s[subscription.queue] = max(subscription.pending_s, pending_s.get(subscription.queue, 0))
            unacknowledged.update(
                {(subscription.queue, state.value): number for state, number in subscription.deliveries.items()}
            )
            # As in the lists of deliveries, and as nodes that know no delays report them.
            unacknowledged[subscription.queue, "LEASED"] += subscription.delayed
    yield metrics.gauge(
        "orbit_tasks",
        "Unfinished tasks: WAITING, LEASED, RUNNING, NEEDS_REVIEW.",
        {(queue.name, state.value): number for queue in depths.queues for state, number in queue.tasks.items()},
        "queue",
        "state",
    )
    yield metrics.gauge(
        "orbit_tasks_to_review",
        "Tasks that need review and that no retry has replaced, among each application's newest 10,000.",
        {queue.name: queue.to_review for queue in depths.queues},
        "queue",
    )
    yield metrics.gauge(
        "orbit_oldest_waiting_task_seconds",
        "For how long the oldest waiting task could have been started, except in paused queue names; 0 without any.",
        {queue.name: queue.waiting_s for queue in depths.queues},
        "queue",
    )
    yield metrics.gauge(
        "orbit_queue_paused",
        "1 if the queue is paused.",
        {queue.name: queue.paused for queue in depths.queues},
        "queue",
    )
    yield metrics.gauge(
        "orbit_deliveries",
        "Open deliveries, except in paused subscriptions: PENDING, LEASED (including delayed ones), EXPIRED.",
        unacknowledged,
        "queue",
        "state",
    )
    yield metrics.gauge(
        "orbit_oldest_pending_delivery_seconds",
        "Age of the oldest delivery that no consumer has, counted from the end of any delay; 0 without any.",
        pending_s,
        "queue",
    )
    yield metrics.gauge(
        "orbit_overdue_seconds",
        "For how long the oldest expired lease or deadline waits for a sweeper.",
        depths.overdue_s,
    )
    yield metrics.gauge("orbit_schedules_failing", "Schedules that cannot make their task.", depths.schedules_failing)
    yield metrics.gauge(
        "orbit_schedules_late_seconds", "For how long the first due schedule waits for a node.", depths.schedules_late_s
    )
