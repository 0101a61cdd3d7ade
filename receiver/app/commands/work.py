"""`receiver work`: run an App's tasks and store their results, in one process.

The first SIGTERM or SIGINT starts a drain, in which running tasks and transactions may finish. A second signal stops
the process at once.
"""

from __future__ import annotations

import dataclasses
import os
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Final

import click

from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import get_logger
from orbit.runtime.process import systemd
from orbit.runtime.process.lifetime import show_crashes
from orbit.runtime.records import DETAILS_VARIABLE
from orbit.runtime.shutdown import HARD_S, shutdown_signals
from orbit.runtime.task_logs import escaped
from orbit.sdk.errors import InvalidConfiguration
from orbit.sdk.runner.service import DRAIN_S as TASKS_DRAIN_S
from orbit.sdk.runner.service import HARD_STOP_S, registry_of, worker_of
from orbit.terminal.app import named_app
from orbit.terminal.options import LONGEST_DRAIN
from receiver.app.commands.application import resolve_app_option, use_app
from receiver.app.commands.reload import drain_when_pipe_closes, run_with_reload, take_reload_pipe
from receiver.app.definition import App
from receiver.app.gate import gate_of
from receiver.app.revoked import RevocationReader
from receiver.app.start import declare_schedules, ensure_subscription
from receiver.app.worker import running_worker
from receiver.core.command.exports import export_settings
from receiver.core.command.run import (
    EXIT_FAILURE,
    EXIT_USAGE,
    current_options,
    exit_on_error,
    fail,
    print_stderr,
    read_settings,
    run_or_exit,
)
from receiver.core.command.waiting import wait_for_services
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.run import DRAIN_S, consume
from receiver.core.consume.subscription import retry_while_unavailable
from receiver.core.fatal_errors import log_fatal_error
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.ignored_settings import check_retention_setting, warn_of_ignored_settings
from receiver.core.settings import load_consume_settings
from receiver.core.setup.patches import check_patches
from receiver.dashboard.commands.page_servers import make_dashboard_server
from receiver.django.config import PROJECT_APP_NAME, is_debug, set_up_django_and_read_variables
from receiver.django.installed import is_django_app_ready
from receiver.encryption.keys import encrypts_all
from receiver.outbox.service import RelayService

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from datetime import timedelta

    from orbit.mysql.pool import LanePool
    from orbit.runtime.monitor import Address
    from orbit.sdk import OrbitClient
    from receiver.celery.worker.lifecycle import Worker
    from receiver.core.consume.run import ServePage
    from receiver.core.observe.monitor import Monitor
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger("receiver.commands.work")  # users' filters know this name


def work(
    *,
    name: str | None,
    celery_app: str | None,
    hostname: str | None,
    beat: bool,
    scheduler: str | None,
    concurrency: int | None,
    queues: tuple[str, ...],
    processes: bool | None,
    max_tasks_per_child: int | None,
    max_memory_per_child: int | None,
    reload: bool,
    drain: timedelta | None,
    http: Address | None,
    page: Address | None,
    page_buttons: bool,
    wait: bool,
) -> None:
    """Load the App, and run it until a signal arrives."""
    app_names = (name, celery_app, named_app())  # MODULE:APP, and --app after or before the word `work`
    if sum(bool(app_name) for app_name in app_names) > 1:
        raise click.UsageError("name the app only once, as MODULE:APP or with --app")
    if reload:
        raise SystemExit(run_with_reload(_stop_timeout_s(_drain_timeout_s(drain, waits_for_tasks=False))))
    reload_pipe = take_reload_pipe()
    show_crashes()
    _load_app(name, celery_app or named_app())
    # Django's settings are loaded now, and may have set the environment variables of these options.
    beat, http, page, page_buttons, wait = itemgetter("beat", "http", "page", "page_buttons", "wait")(current_options())
    if scheduler and not beat:
        raise click.UsageError("--scheduler needs --beat")
    if is_debug():
        os.environ.setdefault(DETAILS_VARIABLE, "1")
    if wait:
        wait_for_services(http, lambda shutdown: drain_when_pipe_closes(reload_pipe, shutdown, HARD_S))
    settings = read_settings(load_consume_settings)
    with exit_on_error():
        check_retention_setting(settings)
    app = settings.handler
    assert isinstance(app, App)
    if not app.handlers:
        fail(
            f"{os.environ[HANDLER_VARIABLE]} has no tasks; define them with @app.task, with Django in a tasks.py",
            EXIT_USAGE,
        )
    try:
        app.queues = queues or app.queues
        celery_worker = _make_celery_worker(app, concurrency, processes, hostname, beat=beat, scheduler=scheduler)
        app.concurrency = concurrency or app.concurrency
        # This is only called because it raises if a chosen queue has no tasks.
        app.taken()
        registry_of(app).set_processes(processes, max_tasks_per_child, max_memory_per_child)
        warn_of_ignored_settings(app)
        # If tasks run in child processes, fork now, before the receiver has threads and connections.
        worker_of(app).fork()
    except InvalidConfiguration as error:
        fail(str(error), EXIT_USAGE)
    settings = dataclasses.replace(settings, slots=app.concurrency)
    # A reload must not wait for a long task.
    waits_for_tasks = reload_pipe is None and celery_worker is not None
    drain_s = _drain_timeout_s(drain, waits_for_tasks=waits_for_tasks)
    collect_less_often()
    warn_of_weak_tls(settings.dsn)
    check_patches()
    banner = StartupBanner(
        app, celery_worker.hostname if celery_worker is not None else f"{socket.gethostname()}:{os.getpid()}"
    )
    serve_page = banner.track_page_url(make_dashboard_server(page, has_buttons=page_buttons))
    serving = _run_worker_and_receiver(
        app, settings, drain_s, http, serve_page, reload_pipe=reload_pipe, celery_worker=celery_worker, banner=banner
    )
    if not run_or_exit(serving):
        fail("stopped before the drain was complete", EXIT_FAILURE)


def _make_celery_worker(
    app: App,
    concurrency: int | None,
    processes: bool | None,
    hostname: str | None,
    *,
    beat: bool,
    scheduler: str | None,
) -> Worker | None:
    """Apply the settings of Celery's worker, if the App has a Celery app. Raises InvalidConfiguration."""
    if app.celery is not None:
        from receiver.celery.worker.lifecycle import Worker, WorkOptions

        return Worker(app, WorkOptions(concurrency, processes, hostname, beat, scheduler))
    if beat:
        raise InvalidConfiguration(
            "--beat and RECEIVER_BEAT run Celery's scheduler, but this worker has no Celery app; leave them out,"
            " because an App's own schedules run without them"
        )
    return None


def _load_app(name: str | None, app_option: str | None) -> None:
    """Import the app in MODULE:APP or --app, or else the default one, and add its settings to the environment.

    Its name goes into RECEIVER_HANDLER, from which `load_consume_settings` later takes the App.
    """
    is_unnamed = not (name or app_option or os.environ.get(HANDLER_VARIABLE))
    export_settings(read_settings(partial(set_up_django_and_read_variables, stores_results=False, required=is_unnamed)))
    if app_option:
        name = read_settings(lambda _: resolve_app_option(app_option))
    name = name or os.environ.get(HANDLER_VARIABLE) or (PROJECT_APP_NAME if is_django_app_ready() else None)
    if name is None:
        raise click.UsageError("name the App, such as shop:app; with Django, run: python manage.py receiver work")
    read_settings(lambda _: use_app(name))


def _drain_timeout_s(drain_option: timedelta | None, *, waits_for_tasks: bool) -> float:
    """Return how long running tasks may go on after a signal: --drain, or else the default.

    With `waits_for_tasks`, the default is the longest possible drain, because Celery's worker waits for its tasks too.
    """
    if drain_option is not None:
        return drain_option.total_seconds()
    return LONGEST_DRAIN.total_seconds() if waits_for_tasks else TASKS_DRAIN_S


def _stop_timeout_s(drain_s: float) -> float:
    """Return how long the whole process may take to stop, which includes the drain of the receiver."""
    return max(DRAIN_S, drain_s + HARD_STOP_S)


async def _run_worker_and_receiver(
    app: App,
    settings: ConsumeSettings,
    drain_s: float,
    http: Address | None,
    page: ServePage | None,
    *,
    reload_pipe: int | None,
    celery_worker: Worker | None,
    banner: StartupBanner,
) -> bool:
    """Run the worker and the receiver, and return whether both have drained completely.

    A signal can end the start at any of its steps.
    """
    has_started = False

    async def subscribe() -> None:
        nonlocal settings
        settings = await retry_while_unavailable(partial(ensure_subscription, app, settings))

    async def prepare() -> None:
        if celery_worker is not None:
            await celery_worker.check_peers()
        # Orbit has answered before, so silence now means an outage and not a wrong address, and is waited out.
        await retry_while_unavailable(partial(declare_schedules, app, settings), has_answered=True)

    @asynccontextmanager
    async def while_ready(monitor: Monitor) -> AsyncIterator[None]:
        """Run the worker for as long as the receiver is ready.

        It starts after the receiver's checks, so that a process with wrong settings neither changes a schedule nor
        takes a task.
        """
        nonlocal has_started
        if not await shutdown.unless(prepare()):
            yield  # without a worker, so that `consume` only has to stop
            return
        has_started = True
        gate_of(app).revoked = revoked = await _open_revocations(monitor.lanes, settings)
        monitor.add_check("worker", lambda: "; ".join(app.health.reasons) or revoked.problem)
        relay = monitor.service(RelayService)
        relay.use_worker(worker_of(app))  # so that it can start new tasks as they are submitted
        # The gate tells Orbit which results need not be delivered at once. While a row of the outbox is blocked, a
        # delay could hold that row up.
        gate_of(app).has_blocked = lambda: relay.has_blocked
        monitor.hangs.worker_stall = lambda: app.health.stalled
        banner.show(settings)

        def awaits_replay() -> bool:
            """A replay writes the lost rows of `exactly_once` tasks again, and no newer task may overtake them."""
            return app.has_exactly_once and not settings.embedded and monitor.loss.holds_back is not None

        async with AsyncExitStack() as stack:
            if celery_worker is not None:
                await stack.enter_async_context(celery_worker.serving(shutdown, settings, monitor.lanes))
            await stack.enter_async_context(running_worker(app, settings, shutdown, drain_s, awaits_replay))
            await stack.enter_async_context(systemd.watched(shutdown.drain, stalled=monitor.hangs.restart_reason))
            yield

    with shutdown_signals(_stop_timeout_s(drain_s), _report_incomplete_drain) as shutdown:
        drain_when_pipe_closes(reload_pipe, shutdown, _stop_timeout_s(drain_s))
        try:
            if await shutdown.unless(subscribe()):
                await consume(settings, shutdown, http=http, page=page, while_ready=while_ready, applies_retention=True)
        except Exception as error:
            log_fatal_error(error, settings.subscription_id)
            raise
        if has_started:
            print_stderr(app.closing_line)
        return not shutdown.hard.is_set() and (app.drained or not has_started)


def _report_incomplete_drain(signals: int) -> int:
    """Log that the drain was cut short, and return the exit code.

    Orbit decides about the unfinished attempts when their leases end.
    """
    _log.warning("stopped before the drain was complete", signals=signals)
    return EXIT_FAILURE


class StartupBanner:
    """Announces that the worker has started: with the log event `working`, and at a terminal also in plain lines."""

    def __init__(self, app: App, name: str) -> None:
        self._app, self._name = app, name
        self._page_url: str | None = None

    def track_page_url(self, serve_page: ServePage | None) -> ServePage | None:
        """Wrap `serve_page`, so that the banner learns the page's address. With port 0, that is only known later."""
        if serve_page is None:
            return None

        @asynccontextmanager
        async def serve(settings: ConsumeSettings, client: OrbitClient, monitor: Monitor) -> AsyncIterator[Address]:
            async with serve_page(settings, client, monitor) as address:
                self._page_url = f"http://{address}/"
                yield address

        return serve

    def show(self, settings: ConsumeSettings) -> None:
        """Log the event. As in Celery, a terminal gets its lines whatever the log's level is."""
        app = self._app
        task_count, processes = len(app.served_tasks()), registry_of(app).processes
        queues = ", ".join(sorted(app.queues or app.queue_names))
        database = str(settings.dsn)  # without the password
        counts = {"tasks": task_count, "concurrency": app.concurrency, "processes": processes}
        encrypted = _count_encrypted(app)
        if not sys.stderr.isatty():
            _log.info(
                "working",
                **counts,
                name=self._name,
                queues=queues,
                database=database,
                page=self._page_url,
                encrypted=encrypted,
            )
            return
        _log.info("working", **counts, encrypted=encrypted)
        lines = {
            "worker": self._name,
            "queues": queues,
            "tasks": f"{task_count}, of which {encrypted} encrypted",
            "slots": f"{app.concurrency}, in {'child processes' if processes else 'threads'}",
            "database": f"{database}, with {'an embedded' if settings.embedded else 'a separate'} Orbit",
            "page": self._page_url,
        }
        print_stderr("\n".join(f"    {label:<10}{escaped(text)}" for label, text in lines.items() if text))


def _count_encrypted(app: App) -> int:
    """Count the served tasks that are encrypted by their option or by the setting for all tasks."""
    option_by_task: dict[str, object] = {task.name: task._encrypted for task in app.tasks}  # noqa: SLF001 - hidden from users only
    if app.celery is not None:
        from receiver.celery.messages.encrypted import option_of

        option_by_task |= {name: option_of(task) for name, task in app.celery.tasks.items()}
    try:
        by_default = encrypts_all()
    except InvalidConfiguration:  # the setting is invalid, and a warning of that was logged earlier in the start
        by_default = False
    served_options = [option_by_task.get(name) for name in app.served_tasks()]
    return sum(option if isinstance(option, bool) else by_default for option in served_options)


async def _open_revocations(lanes: LanePool, settings: ConsumeSettings) -> RevocationReader:
    revoked = RevocationReader(
        lanes, settings.credentials.queue_id, () if settings.embedded else [settings.consumer_name]
    )
    await revoked.start()
    return revoked
