"""The option --wait of `consume` and `work`: at the start, wait until MySQL and a separate Orbit are available.

Meanwhile the process answers health checks as alive but not ready. The wait is a step of its own that leaves no socket
open, because `receiver work` forks its children before it connects to anything.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.protocol.backoff import reconnect_delay
from orbit.runtime.logs import get_logger
from orbit.runtime.monitor import alive, health, monitoring
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from orbit.sdk import OrbitClient, OrbitError
from receiver.core.command.orbit_access import may_start_orbit
from receiver.core.command.run import read_settings, run_or_exit
from receiver.core.fatal_errors import explain_error
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.settings import check_optional_settings, load_dsn, load_settings
from receiver.core.setup.node import is_outage

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.mysql.dsn import DSN
    from orbit.runtime.monitor import Address, Page
    from receiver.core.settings import Settings

_MAX_BACKOFF_S: Final = 3.0
_PING: Final = Statement("SELECT 1")

_log: Final = get_logger("receiver.commands.waiting")  # users' filters know this name


def wait_for_services(http: Address | None, connect: Callable[[Shutdown], None] = lambda _: None) -> None:
    """Return once the services are available. A signal exits with 0, and a wrong setting exits as at any start.

    `connect` can add another way to ask for the shutdown.
    """
    if not run_or_exit(_wait_until_available(read_settings(_load_services), http, connect)):
        _log.info("stopped before any delivery was taken")
        raise SystemExit(0)


@dataclass(slots=True)
class _Services:
    """The services to wait for, and why each is unavailable.

    `separate_orbit` is None if Orbit may be embedded, because it then starts with this process.
    """

    dsn: DSN
    separate_orbit: Settings | None
    problems: dict[str, str | None] = field(default_factory=dict)

    async def until_available(self) -> None:
        """Poll with exponential backoff. Raises DatabaseError or OrbitError if a service refuses us. Safe to cancel."""
        for attempt in count():
            self._record_state("database", await _check_database(self.dsn))
            if self.separate_orbit is not None:
                self._record_state("orbit", await _check_orbit(self.separate_orbit))
            if not any(self.problems.values()):
                return
            await asyncio.sleep(reconnect_delay(attempt, random.random(), _MAX_BACKOFF_S))  # noqa: S311 - only jitter

    def _record_state(self, service: str, problem: str | None) -> None:
        if problem is not None and problem != self.problems.get(service):
            _log.warning("waiting to start", service=service, reason=problem)
        self.problems[service] = problem

    async def readiness(self) -> Page:
        """Answer /readyz. It needs no login, so the reasons, which contain addresses, are only logged."""
        checks = {service: problem and "not available" for service, problem in self.problems.items()}
        return health({"start": "waiting", **checks})


def _load_services(variables: Mapping[str, str]) -> _Services:
    check_optional_settings(variables)
    separate_orbit = None if may_start_orbit(variables) else load_settings(variables)
    return _Services(load_dsn(variables), separate_orbit)


async def _wait_until_available(services: _Services, http: Address | None, connect: Callable[[Shutdown], None]) -> bool:
    """Wait while serving the health checks. Return False if the process was told to stop."""
    with shutdown_signals() as shutdown:
        connect(shutdown)
        async with (
            nullcontext() if http is None else monitoring(http, {"/livez": alive, "/readyz": services.readiness})
        ):
            await shutdown.unless(services.until_available())
        return not shutdown.drain.is_set()


async def _check_database(dsn: DSN) -> str | None:
    """Return why the database is unavailable, or None if it answers. Raises an error that waiting would not cure."""
    try:
        async with Lane(dsn, name="receiver-wait") as lane:
            await lane.read(lambda transaction: transaction.fetch(_PING), budget_s=CALL_TIMEOUT_S)
    except DatabaseError as error:
        if not error.kind.is_transient:
            raise
        return explain_error(error)
    return None


async def _check_orbit(settings: Settings) -> str | None:
    """Return why Orbit is unavailable, or None if it answers. Raises an error that waiting would not cure."""
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await client.get_permissions()  # any request would do
    except OrbitError as error:
        if not is_outage(error):
            raise
        return explain_error(error)
    return None
