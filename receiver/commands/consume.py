"""`receiver consume`: store the results of a subscription until a signal arrives."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import get_logger
from orbit.runtime.process import systemd
from orbit.runtime.shutdown import shutdown_signals
from receiver.commands.errors import log_end
from receiver.commands.ignored import warn_of_ignored
from receiver.commands.run import FAILURE, fail, read_settings, run
from receiver.commands.serving import page_of
from receiver.commands.waiting import wait_for_services
from receiver.consume.run import DRAIN_S, consume, resolve_subscription
from receiver.settings import load_consume_settings, warn_of_weak_tls

if TYPE_CHECKING:
    from orbit.runtime.monitor import Address
    from receiver.consume.run import ServePage
    from receiver.settings import ConsumeSettings

_log: Final = get_logger(__name__)


def consume_command(http: Address | None, page: Address | None, *, wait: bool) -> None:
    """Consume with the settings of the environment."""
    serve_page = page_of(page)
    if wait:
        wait_for_services(http)
    settings = read_settings(load_consume_settings)
    warn_of_ignored(settings.handler)
    run_consume(settings, http=http, page=serve_page)


def run_consume(settings: ConsumeSettings, *, http: Address | None = None, page: ServePage | None = None) -> None:
    """Consume until a signal arrives. After a second signal, the exit code is 1."""
    collect_less_often()
    warn_of_weak_tls(settings.dsn)

    async def find() -> None:
        nonlocal settings
        settings = await resolve_subscription(settings)

    async def work() -> bool:
        with shutdown_signals(DRAIN_S, _late) as shutdown:
            try:
                if settings.subscription_id or await shutdown.unless(find()):
                    await consume(
                        settings, shutdown, http=http, page=page, while_ready=lambda _: systemd.watched(shutdown.drain)
                    )
            except Exception as error:
                log_end(error, settings.subscription_id)
                raise
            return shutdown.hard.is_set()

    if run(work()):
        fail("stopped by a second signal before the drain was complete", FAILURE)


def _late(signals: int) -> int:
    """Log that the process ends before its drain is complete, and return the exit code.

    Deliveries that are not acknowledged come again.
    """
    _log.warning("stopped before the drain was complete", signals=signals)
    return 0 if signals == 1 else FAILURE
