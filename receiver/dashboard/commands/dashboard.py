"""`receiver dashboard`: serve the dashboard until SIGTERM or SIGINT arrives."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.extras import MissingExtra, needing
from orbit.runtime.logs import get_logger
from orbit.runtime.shutdown import shutdown_signals
from orbit.runtime.variables import VARIABLES
from receiver.core.command.orbit_access import may_start_orbit
from receiver.core.command.run import EXIT_USAGE, fail, read_settings, run_or_exit
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.settings import load_consume_settings, load_dsn
from receiver.dashboard.commands.page_servers import read_page_access

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.runtime.monitor import Address

_log: Final = get_logger("receiver.commands.dashboard")  # users' filters know this name


def dashboard_command(page: Address, *, page_buttons: bool) -> None:
    """Serve the pages with the settings of the environment."""
    access = read_page_access(page, has_buttons=page_buttons)
    try:
        with needing("web"):
            from receiver.dashboard.standalone import serve_pages
    except MissingExtra as error:
        fail(f"the dashboard {error}", EXIT_USAGE)
    read_settings(_check_settings)

    async def serve_until_signal() -> None:
        with shutdown_signals() as shutdown:
            async with serve_pages(access, dict(VARIABLES)) as address:
                _log.info("page", url=f"http://{address}/")
                await shutdown.drain.wait()

    run_or_exit(serve_until_signal())


def _check_settings(variables: Mapping[str, str]) -> None:
    """Raise the errors of wrong settings, as far as they show without a connection."""
    load_dsn(variables)
    if not may_start_orbit(variables):
        load_consume_settings({name: value for name, value in variables.items() if name != HANDLER_VARIABLE})
