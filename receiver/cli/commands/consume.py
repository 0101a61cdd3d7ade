"""`receiver consume`: store the results of a subscription until SIGTERM or SIGINT arrives.

The first signal starts a drain, in which running transactions may finish. A second one stops the process at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import get_logger
from orbit.runtime.process import systemd
from orbit.runtime.shutdown import shutdown_signals
from receiver.core.command.run import EXIT_FAILURE, exit_on_error, fail, read_settings, run_or_exit
from receiver.core.command.waiting import wait_for_services
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.consume.run import DRAIN_S, consume
from receiver.core.consume.subscription import resolve_subscription
from receiver.core.fatal_errors import log_fatal_error
from receiver.core.ignored_settings import warn_of_ignored_settings
from receiver.core.settings import load_consume_settings
from receiver.core.setup.patches import check_patches

if TYPE_CHECKING:
    from orbit.runtime.monitor import Address
    from receiver.core.consume.run import ServePage
    from receiver.core.settings import ConsumeSettings

_log: Final = get_logger("receiver.commands.consume")  # users' filters know this name


def consume_command(http: Address | None, page: Address | None, *, page_buttons: bool, wait: bool) -> None:
    """Consume with the settings of the environment."""
    serve_page = None
    if page is not None:
        from receiver.dashboard.commands.page_servers import make_dashboard_server

        serve_page = make_dashboard_server(page, has_buttons=page_buttons)
    if wait:
        wait_for_services(http)
    settings = read_settings(load_consume_settings)
    with exit_on_error():
        warn_of_ignored_settings(settings.handler)
    run_consume(settings, http=http, page=serve_page)


def run_consume(settings: ConsumeSettings, *, http: Address | None = None, page: ServePage | None = None) -> None:
    """Consume until a signal arrives. After a second signal, the exit code is 1."""
    collect_less_often()
    warn_of_weak_tls(settings.dsn)
    check_patches()

    async def find_subscription() -> None:
        nonlocal settings
        settings = await resolve_subscription(settings)

    async def consume_until_signal() -> bool:
        with shutdown_signals(DRAIN_S, _report_incomplete_drain) as shutdown:
            try:
                if settings.subscription_id or await shutdown.unless(find_subscription()):
                    await consume(
                        settings,
                        shutdown,
                        http=http,
                        page=page,
                        while_ready=lambda monitor: systemd.watched(
                            shutdown.drain, stalled=monitor.hangs.restart_reason
                        ),
                    )
            except Exception as error:
                log_fatal_error(error, settings.subscription_id)
                raise
            return shutdown.hard.is_set()

    if run_or_exit(consume_until_signal()):
        fail("stopped by a second signal before the drain was complete", EXIT_FAILURE)


def _report_incomplete_drain(signals: int) -> int:
    """Log that the process ends before its drain is complete. Return the exit code for this number of signals.

    After one signal, the drain has only run out of time, which is still an orderly stop. After two, somebody has forced
    the stop. No result is lost either way, because Orbit sends unacknowledged deliveries again.
    """
    _log.warning("stopped before the drain was complete", signals=signals)
    return 0 if signals == 1 else EXIT_FAILURE
