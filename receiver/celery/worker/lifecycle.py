"""Make `receiver work` look like Celery's worker: apply its settings, send its signals, and run its bootsteps.

In `Worker`, `self.app` is the Celery app, as Celery requires, and `self._app` is our `App`.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from celery import signals
from celery.backends.base import DisabledBackend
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
from receiver.celery import backend
from receiver.celery.apps import TRANSPORT
from receiver.celery.control import counting
from receiver.celery.control.listener import Listener
from receiver.celery.control.node import ControlNode
from receiver.celery.sending import transactional
from receiver.celery.tracer.run import TracedRun, parse_time_limit
from receiver.celery.worker import bootsteps, children, preflight, printing
from receiver.celery.worker.tasks import registrar_for

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.runtime.shutdown import Shutdown
    from receiver.app.definition import App
    from receiver.celery.beat.turns import BeatRunner
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger(__name__)


class WorkOptions(NamedTuple):
    """The options of `receiver work` that win over Celery's settings. None means that one was not given."""

    concurrency: int | None
    processes: bool | None
    hostname: str | None
    beat: bool = False
    scheduler: str | None = None


class Worker(WorkController):  # type: ignore[misc]  # - Celery ships no types
    """Celery's worker without its pool and its consumer. It reads the settings, and is the sender of signals.

    The command's options win over the settings. Raises InvalidConfiguration.
    """

    Blueprint = bootsteps.Blueprint

    def __init__(self, app: App, options: WorkOptions) -> None:
        # As under Celery, a program that a finished task has left running is not killed with the child process.
        registry_of(app).keeps_programs = True
        preflight.warn_if_untested()
        self._app = app
        celery = app.celery
        if isinstance(celery.backend, RPCBackend) or celery.conf.task_protocol != 2:
            raise InvalidConfiguration("Celery needs task_protocol=2, and a result_backend other than rpc://")
        _check_time_limits(celery)
        transactional.refuse_unreleased_locks(celery)
        if _has_other_backend(celery):
            preflight.refuse_plain_results(celery)
        _add_unknown_queues(app)
        pool = str(ALIASES.get(celery.conf.worker_pool, celery.conf.worker_pool))
        self._uses_processes = "prefork" in pool if options.processes is None else options.processes
        TracedRun.hostname = registry_of(app).name = _node_name(options.hostname)
        with importing_application():
            super().__init__(
                celery,
                TracedRun.hostname,
                concurrency=options.concurrency,
                pool_cls="prefork" if self._uses_processes else "threads",
                queues=[name for name in app.queues or () if name in celery.amqp.queues] or None,
                loglevel=logging.root.level,
                logfile=None,
                use_eventloop=False,  # so that the timer gets a thread
            )
        # In Celery, the sender of `worker_ready` is the consumer. Here it is this object, so it needs the consumer's
        # attributes that signal handlers use.
        self.controller, self.pid, self.task_consumer = self, os.getpid(), self.consumer.task_consumer
        self._set_up_pool(solo="solo" in pool, concurrency_option=options.concurrency)
        for setting_name, todo in _find_ineffective_settings(celery, pool, uses_processes=self._uses_processes):
            _log.warning("setting of Celery has no effect", setting=setting_name, todo=todo)
        self._finish_setup()
        self._beat = self._prepare_beat(options) if options.beat else None
        if self._uses_processes:  # only once, because all children are copies of the process as it is now
            signals.worker_before_create_process.send(sender=self)

    def _finish_setup(self) -> None:
        """Send `celeryd_after_setup`, and take the queues that its handlers have added or removed."""
        app, queues = self._app, self.app.amqp.queues
        initial_queues = set(queues.consume_from)
        signals.celeryd_after_setup.send(sender=self.hostname, instance=self, conf=self.app.conf)
        added, removed = queues.consume_from.keys() - initial_queues, initial_queues - queues.consume_from.keys()
        # Without --queues, `app.queues` is empty, which means all queues, and so includes the added ones.
        if app.queues or removed:
            app.queues = sorted({*(app.queues or app.queue_names), *added} - removed)
        self.task_consumer.queues = [queues[name] for name in sorted(app.queues or app.queue_names) if name in queues]

    def _prepare_beat(self, options: WorkOptions) -> BeatRunner:
        from receiver.celery.beat.turns import BeatRunner  # other workers need none of it

        return BeatRunner(self.app, options.scheduler or self.app.conf.beat_scheduler, self.hostname)

    def _set_up_pool(self, *, solo: bool, concurrency_option: int | None) -> None:
        if solo and not concurrency_option:
            self._app.concurrency = 1
        else:
            self._app.concurrency = min(self.concurrency, CAPACITY_MAX)
        if self._uses_processes:
            max_tasks = self.max_tasks_per_child or None
            max_bytes = 1024 * self.max_memory_per_child if self.max_memory_per_child else None
            registry = registry_of(self._app)
            registry.set_processes(True, max_tasks, max_bytes)
            registry.around_child = self._in_child
        elif solo:  # Celery's solo pool has no child processes, and sends their signal in the main process
            signals.worker_process_init.send(sender=self.hostname)

    def stats(self) -> dict[str, object]:
        """Answer `celery inspect stats`. Celery would ask its own pool and consumer."""
        pool = {
            "implementation": ALIASES["prefork" if self._uses_processes else "threads"],
            "max-concurrency": self._app.concurrency,
        }
        return {
            **self.info(),
            **self.blueprint.info(self),
            "total": dict(registrar_for(self._app).gate.totals),
            "pool": pool,
            "prefetch_count": self._app.concurrency,  # a task is only taken for a free slot
            "broker": {"transport": TRANSPORT},
            "rusage": self.rusage(),
        }

    def on_before_init(self, **options: object) -> None:
        """Send `celeryd_init`. Celery's constructor calls this."""
        signals.celeryd_init.send(sender=self.hostname, instance=self, conf=self.app.conf, options=options)

    def on_init_blueprint(self) -> None:
        """Send the signals for logging. Celery's own set-up would remove the handlers of the root logger."""
        trace_logger = logging.getLogger("celery.app.trace")
        trace_logger.setLevel(trace_logger.level or logging.WARNING)  # below that, it logs each result
        signal_arguments = {
            "loglevel": logging.root.level,
            "logfile": None,
            "format": self.app.log.format,
            "colorize": False,
        }
        self._has_own_logging = bool(signals.setup_logging.send(sender=None, **signal_arguments))
        if not self._has_own_logging:
            signals.after_setup_logger.send(sender=None, logger=logging.root, **signal_arguments)
            signal_arguments["format"] = self.app.log.task_format
            signals.after_setup_task_logger.send(
                sender=None, logger=logging.getLogger("celery.task"), **signal_arguments
            )

    def _redirecting_output(self) -> AbstractContextManager[None]:
        """As in Celery, the output of an application with its own logging is not redirected."""
        return nullcontext() if self._has_own_logging else printing.redirected(self.app.conf)

    @contextmanager
    def _in_child(self, slot: int) -> Iterator[None]:
        with children.as_pool_process(self.app, self.hostname, slot), self._redirecting_output():
            yield

    async def check_peers(self) -> None:
        """Warn if other workers lack our result backend. Safe to cancel."""
        if backend.is_used_by(self.app):
            await preflight.check_peers(self.app)

    @asynccontextmanager
    async def serving(self, shutdown: Shutdown, settings: ConsumeSettings, lanes: LanePool) -> AsyncIterator[None]:
        """Run the bootsteps, remote control and the scheduler, and send the signals.

        After a cancellation, what has begun runs on in its thread.
        """
        remote_control = self._remote_control(shutdown, settings, lanes)
        beat = nullcontext() if self._beat is None else self._beat.taking_turns(shutdown, settings, lanes)
        # Bootsteps can block and use Django's ORM.
        await asyncio.to_thread(fresh_connections()(self.blueprint.start), self)
        try:
            async with remote_control, self._sending_ready_and_shutdown_signals(shutdown), beat:
                with self._redirecting_output():
                    yield
        finally:
            self.app.loader.shutdown_worker()
            await asyncio.to_thread(fresh_connections()(self.blueprint.stop), self)
            await _send_signal(signals.worker_shutdown, sender=self)

    def _remote_control(
        self, shutdown: Shutdown, settings: ConsumeSettings, lanes: LanePool
    ) -> AbstractAsyncContextManager[None]:
        if not self.app.conf.worker_enable_remote_control:
            return nullcontext()
        app = self._app
        count_waiting = partial(counting.count_in_worker, app, settings)
        node = ControlNode(self.consumer, registrar_for(app).gate.active, count_waiting)
        # A first SIGTERM starts the drain, and a second one stops the process at once. The command `shutdown` starts
        # the drain without counting as the first, or the SIGTERM that a supervisor sends next would cut it short.
        listener = Listener(node, settings, lanes, stalled=lambda: app.health.stalled, shut_down=shutdown.drain.set)
        return listener.listening()

    @asynccontextmanager
    async def _sending_ready_and_shutdown_signals(self, shutdown: Shutdown) -> AsyncIterator[None]:

        async def signal_shutting_down() -> None:
            await shutdown.drain.wait()
            await _send_signal(
                signals.worker_shutting_down, sender=self.hostname, sig="SIGTERM", how="Warm", exitcode=0
            )

        await _send_signal(signals.worker_ready, sender=self)
        signalling = asyncio.create_task(signal_shutting_down(), name="receiver-celery-signals")
        try:
            with denied_join_result():  # as in Celery's worker, a task may not wait for a result with `get()`
                yield
        finally:
            shutdown.drain.set()  # if the block has ended without a drain, `signalling` would otherwise wait for ever
            await signalling


async def _send_signal(signal: Any, **signal_arguments: object) -> None:
    """Send a Celery signal in a thread, because its handlers may block, and may use Django's ORM."""
    if signal.receivers:
        await asyncio.to_thread(fresh_connections()(signal.send), **signal_arguments)


def _node_name(hostname_option: str | None) -> str:
    """Expand the value of --hostname. Raises InvalidConfiguration."""
    try:
        return str(host_format(default_nodename(hostname_option)))
    except ValueError:
        raise InvalidConfiguration(
            f"--hostname (-n): {hostname_option!r} has an unknown placeholder; use %h for the host, %n for its first"
            " part, or %d for its domain"
        ) from None


def _add_unknown_queues(app: App) -> None:
    unknown = sorted(set(app.queues or ()) - app.queue_names)
    if unknown:
        todo = f"nothing if your calls name them; otherwise use {', '.join(sorted(app.queue_names))}"
        _log.warning("queues without a route", queues=", ".join(unknown), todo=todo)
    queues = app.celery.amqp.queues
    # Celery must also know a queue that only our own `@app.task(queue_name=...)` names, because a call of a Celery task
    # can name the same queue.
    for name in sorted(set(app.queues or ()) - queues.keys()):
        queues.add(queues.new_missing(name))


def _check_time_limits(celery: Any) -> None:
    """Raise InvalidConfiguration now, instead of an error in each task."""
    for name in ("task_time_limit", "task_soft_time_limit"):
        try:
            parse_time_limit(celery.conf[name])
        except ValueError:
            raise InvalidConfiguration(f"Celery's {name} must be a number of seconds") from None


def _has_other_backend(celery: Any) -> bool:
    return not (backend.is_used_by(celery) or isinstance(celery.backend, DisabledBackend))


def _find_ineffective_settings(celery: Any, pool: str, *, uses_processes: bool) -> Iterator[tuple[str, str]]:
    conf = celery.conf
    for name in ("worker_send_task_events", "task_send_sent_event"):
        if conf[name]:
            yield name, "use the dashboard and metrics"
    if not uses_processes and ("gevent" in pool or "eventlet" in pool):
        yield "worker_pool", "tasks run in threads instead"
    elif not any(f"celery.concurrency.{name}" in pool for name in ("prefork", "solo", "thread", "gevent", "eventlet")):
        instead = "child processes" if uses_processes else "threads"
        yield "worker_pool", f"remove the custom pool; tasks run in {instead} instead, and async ones are awaited"
    tasks_with_limits = [task for task in celery.tasks.values() if task.time_limit or task.soft_time_limit]
    if not uses_processes and (tasks_with_limits or conf.task_time_limit or conf.task_soft_time_limit):
        yield "time limits", "they need the prefork pool, or --processes"
    if steps := bootsteps.skipped_step_names(celery):
        todo = "require only the worker's timer or the consumer's connection, or use worker_ready and worker_shutdown"
        yield f"bootsteps {', '.join(steps)}", todo
    if conf.worker_direct:
        yield "worker_direct", "give each process a queue of its own with --queues"
