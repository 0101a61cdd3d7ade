"""Let `receiver work` follow the settings of Celery's worker, and send its signals."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any, Final

from celery import signals
from celery.backends.rpc import RPCBackend
from celery.concurrency import ALIASES
from celery.result import denied_join_result
from celery.utils.nodenames import default_nodename, host_format
from celery.worker import WorkController

from orbit.protocol.worker.frames import CAPACITY_MAX
from orbit.runtime.logs import get_logger, importing_application
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.service import registry_of
from orbit.sdk.usercode.django import fresh_connections
from receiver.celery import bootsteps, transactional
from receiver.celery.messages import is_exactly_once
from receiver.celery.running import Run, seconds

if TYPE_CHECKING:
    from orbit.runtime.shutdown import Shutdown
    from receiver.app.definition import App
    from receiver.app.extension import WorkOptions

_log: Final = get_logger(__name__)


class Worker(WorkController):  # type: ignore[misc]  # - Celery ships no types
    """Celery's worker without its pool and its consumer. It reads the settings, and is the sender of signals.

    The command's options win over the settings. Raises InvalidConfiguration.
    """

    Blueprint = bootsteps.Blueprint
    waits_for_tasks = True

    def __init__(self, app: App, options: WorkOptions) -> None:
        celery, registry = app.celery, registry_of(app)
        concurrency, processes = options.concurrency, options.processes
        if isinstance(celery.backend, RPCBackend) or celery.conf.task_protocol != 2:
            raise InvalidConfiguration("Celery needs task_protocol=2, and a result_backend other than rpc://")
        _check_time_limits(celery)
        if unknown := sorted(set(app.queues or ()) - app.queue_names):
            todo = f"nothing if your calls name them; otherwise use {', '.join(sorted(app.queue_names))}"
            _log.warning("queues without a route", queues=", ".join(unknown), todo=todo)
        for queue in unknown:
            celery.amqp.queues.add(celery.amqp.queues.new_missing(queue))
        pool = ALIASES.get(celery.conf.worker_pool, celery.conf.worker_pool)
        self._forks = "prefork" in str(pool) if processes is None else processes
        Run.hostname = host_format(default_nodename(options.hostname))
        with importing_application():
            super().__init__(
                celery,
                Run.hostname,
                concurrency=concurrency,
                pool_cls="prefork" if self._forks else "threads",
                use_eventloop=False,  # so that the timer gets a thread
            )
        self.controller = self  # the sender of `worker_ready` has this member
        app.concurrency = 1 if "solo" in str(pool) and not concurrency else min(self.concurrency, CAPACITY_MAX)
        if self._forks:
            most_kib = self.max_memory_per_child
            registry.set_processes(True, self.max_tasks_per_child or None, 1024 * most_kib if most_kib else None)
            registry.around_child = self._in_child
        elif "solo" in str(pool):
            signals.worker_process_init.send(sender=None)
        for what, todo in _not_offered(celery, str(pool), forks=self._forks):
            _log.warning("setting of Celery has no effect", setting=what, todo=todo)
        signals.celeryd_after_setup.send(sender=self.hostname, instance=self, conf=celery.conf)

    def on_before_init(self, **options: object) -> None:
        signals.celeryd_init.send(sender=self.hostname, instance=self, conf=self.app.conf, options=options)

    def on_init_blueprint(self) -> None:
        """Send the signals for logging. Celery's own set-up would remove the handlers of the root logger."""
        tracer = logging.getLogger("celery.app.trace")
        tracer.setLevel(tracer.level or logging.WARNING)  # below that, it logs each result
        about = {"loglevel": logging.root.level, "logfile": None, "format": self.app.log.format, "colorize": False}
        if not signals.setup_logging.send(sender=None, **about):
            signals.after_setup_logger.send(sender=None, logger=logging.root, **about)
            signals.after_setup_task_logger.send(sender=None, logger=logging.getLogger("celery.task"), **about)

    @contextmanager
    def _in_child(self) -> Iterator[None]:
        self.app.loader.init_worker_process()
        signals.worker_process_init.send(sender=self.hostname)
        with denied_join_result():
            yield
        signals.worker_process_shutdown.send(sender=self.hostname, pid=os.getpid(), exitcode=0)

    @asynccontextmanager
    async def serving(self, shutdown: Shutdown) -> AsyncIterator[None]:
        """Run the bootsteps, and send the signals. After a cancellation, what has begun runs on in its thread."""

        async def tell_drain() -> None:
            await shutdown.drain.wait()
            await _send(signals.worker_shutting_down, sender=self.hostname, sig="SIGTERM", how="Warm", exitcode=0)

        await asyncio.to_thread(fresh_connections()(self.blueprint.start), self)
        await _send(signals.worker_ready, sender=self)
        telling = asyncio.create_task(tell_drain(), name="receiver-celery-signals")
        try:
            with denied_join_result():
                yield
        finally:
            shutdown.drain.set()
            await telling
            self.app.loader.shutdown_worker()
            await asyncio.to_thread(fresh_connections()(self.blueprint.stop), self)
            await _send(signals.worker_shutdown, sender=self)


async def _send(signal: Any, **about: object) -> None:
    """A receiver may block, and may use Django's ORM."""
    if signal.receivers:
        await asyncio.to_thread(fresh_connections()(signal.send), **about)


def _check_time_limits(celery: Any) -> None:
    """Raise InvalidConfiguration now, instead of an error in each task."""
    for name in ("task_time_limit", "task_soft_time_limit"):
        try:
            seconds(celery.conf[name])
        except ValueError:
            raise InvalidConfiguration(f"Celery's {name} must be a number of seconds") from None


def _not_offered(celery: Any, pool: str, *, forks: bool) -> Iterator[tuple[str, str]]:
    """Yield each setting that has no effect here, with what to do."""
    conf, tasks = celery.conf, celery.tasks.values()
    if limited := sorted(one.name for one in tasks if one.rate_limit and not conf.worker_disable_rate_limits):
        yield f"rate_limit of {', '.join(limited[:10])}", "limit Orbit's whole queue with `orbit queue limits`"
    for name in ("worker_send_task_events", "task_send_sent_event"):
        if conf[name]:
            yield name, "use Orbit's page and metrics"
    if not forks and any(one in pool for one in ("gevent", "eventlet")):
        yield "worker_pool", "tasks run in threads instead"
    timed = conf.task_time_limit or conf.task_soft_time_limit
    if not forks and (timed or any(one.time_limit or one.soft_time_limit for one in tasks)):
        yield "time limits", "they need the prefork pool, or --processes"
    if bodies := sorted(one.name for one in tasks if is_exactly_once(one) and (one.time_limit or one.soft_time_limit)):
        yield f"time limits of {', '.join(bodies[:10])}", "with exactly_once, a task has about 4.7 s"
    if steps := bootsteps.left_out(celery):
        yield f"bootsteps {', '.join(steps)}", "require only the timer, or use worker_ready and worker_shutdown"
    if conf.worker_direct:
        yield "worker_direct", "give each process a queue of its own with --queues"
    yield from transactional.advice(celery)
