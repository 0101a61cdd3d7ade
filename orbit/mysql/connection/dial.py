"""Open a connection for a lane, with deadlines, to a server that accepts writes, and with fixed session settings."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import ACCESS_DENIED, DATABASE_DENIED, NO_SUCH_DATABASE
from orbit.files import UnusableFile
from orbit.mysql.connection.driver import Connection, errno_of
from orbit.mysql.connection.primary import primary_behind
from orbit.mysql.connection.session import READ_VERSION, hides_product, set_statement
from orbit.mysql.connection.tls import LoginRefused, Protection
from orbit.mysql.dsn import DSN, is_socket
from orbit.mysql.errors import BUDGET_SPENT, Kind, NotCommitted, Stage, classify
from orbit.mysql.explanations import READ_ONLY
from orbit.network.failure import CERTIFICATE_PROBLEMS, Problem
from orbit.network.failure import explain as explain_connection

if TYPE_CHECKING:
    from orbit.mysql.connection.hosts import Hosts
    from orbit.mysql.times import LaneTimes


class Dialer:
    """Opens connections to the first host of a DSN that answers and accepts writes.

    If there is only one host, it may be read-only, because there is no alternative and reading may be enough. `hosts`
    has the order in which to try them.
    """

    def __init__(self, dsn: DSN, times: LaneTimes, hosts: Hosts, *, name: str, only_reads: bool = False) -> None:
        self._only_reads = only_reads
        self._dsn = dsn
        self._times = times
        self._hosts = hosts
        self._name = name

    @property
    def patience_s(self) -> float:
        """The time limit for `dial` if the caller has none."""
        return self._times.connect_s * len(self._dsn.hosts)

    async def dial(self, deadline: float) -> Connection:
        """Open one connection before `deadline` (loop time). Safe to cancel.

        Raises NotCommitted at stage OPENING. With several hosts, this is the first failure that may be temporary.
        """
        loop = asyncio.get_running_loop()
        count = len(self._dsn.hosts)
        failures: list[NotCommitted] = []
        dsn = await self._dsn.before(deadline)
        generation = self._hosts.generation
        for turn, position in enumerate(self._hosts.order(loop.time())):
            # Divide the time between the hosts, so that a slow one leaves time for the others.
            limit = min(self._times.connect_s, (deadline - loop.time()) / (count - turn))
            try:
                connection = await self._dial(dsn, dsn.hosts[position], limit)
            except NotCommitted as failure:
                failures.append(failure)
            else:
                if self._hosts.found(position, generation):
                    return connection
                connection.drop()
                return await self.dial(deadline)
        raise next((failure for failure in failures if failure.kind.is_transient), failures[0])

    async def is_on_primary(self, connection: Connection, deadline: float) -> bool:
        """Ask an open connection whether its server still takes writes. A failure or a cancellation closes it."""
        try:
            async with asyncio.timeout_at(deadline), asyncio.timeout(self._times.statement_s):
                return await primary_behind(connection) is not None
        except Exception:  # noqa: BLE001 - whatever it was, a new connection will work or report it
            connection.drop()
            return False

    async def _dial(self, dsn: DSN, address: tuple[str, int], limit_s: float) -> Connection:
        host, port = address
        if limit_s <= 0 and dsn.login_problem:
            raise NotCommitted(None, Kind.BACK_OFF, Stage.OPENING, dsn.login_problem)
        if limit_s <= 0:
            raise NotCommitted(None, Kind.RETRY, Stage.OPENING, BUDGET_SPENT)
        unusable = ""
        try:
            protection = Protection(dsn.ssl, host)
        except UnusableFile as failure:
            unusable = str(failure)
        if unusable:
            raise NotCommitted(None, Kind.CONFIGURATION, Stage.OPENING, unusable)
        connection = Connection(
            host=host,
            port=port,
            unix_socket=host if is_socket(host) else None,
            user=dsn.user,
            password=dsn.password,
            db=dsn.database,
            charset="utf8mb4",
            autocommit=None,
            protection=protection,
            program_name=self._name,
        )
        error: BaseException | None = None
        try:
            async with asyncio.timeout(limit_s):
                await connection.open()
                connection.watch_link(self._times.unacknowledged_s)
                await self._settle(connection)
        except BaseException as caught:  # noqa: BLE001 - converted and raised below, outside, so that it does not become the context
            error = caught
        if error is None:
            return connection
        connection.drop()
        if not isinstance(error, Exception):
            raise error
        if is_socket(host) and isinstance(error.__cause__, OSError):
            raise NotCommitted(errno_of(error), Kind.RECONNECT, Stage.OPENING, no_socket(host, error.__cause__))
        if errno_of(error) == ACCESS_DENIED and dsn.login_problem:
            reason = f"{dsn.login_problem}; the server refuses the earlier password (error {ACCESS_DENIED})"
            raise NotCommitted(ACCESS_DENIED, Kind.CONFIGURATION, Stage.OPENING, reason)
        raise explain(error, host if is_socket(host) else f"{host}:{port}")

    async def _settle(self, connection: Connection) -> None:
        times, version = self._times, connection.server_version
        if hides_product(version) and (rows := (await connection.send(READ_VERSION.encode())).rows):
            version = connection.server_version = rows[0][0]
        settings = set_statement(
            idle_s=times.wait_timeout_for(only_reads=self._only_reads),
            row_lock_s=times.row_lock_s,
            metadata_lock_s=times.metadata_lock_s,
            only_reads=self._only_reads,
            version=version,
        )
        await connection.send(settings.encode())
        if not connection.doubles_quotes:
            raise LoginRefused("the session did not accept NO_BACKSLASH_ESCAPES")
        if (primary := await primary_behind(connection)) is not None:
            self._hosts.primary = primary
        elif len(self._dsn.hosts) > 1:
            raise _ReadOnly


class _ReadOnly(Exception):
    """The server answers, but does not accept writes."""


ADVICE: Final = MappingProxyType(
    {
        Problem.NAME: "check the host in the DSN",
        Problem.REFUSED: "check host and port in the DSN, and that MySQL is running",
        Problem.AUTHORITY: "set ssl_ca in the DSN to a file with the authority's certificate",
        Problem.OTHER_NAME: "use a name from the certificate in the DSN, or ssl_mode=VERIFY_CA",
        Problem.OWN_CERTIFICATE: "check ssl_cert and ssl_key in the DSN",
        Problem.TLS: "check that the server has TLS 1.2 or newer; ssl_mode=DISABLED connects without encryption",
    }
)
"""What to do if there is no connection to MySQL."""


_LOGIN: Final[Mapping[int | None, str]] = MappingProxyType(
    {
        DATABASE_DENIED: "there is no such database, or the account has no access to it",
        ACCESS_DENIED: "wrong user name or password, or the account requires ssl_cert",
        NO_SUCH_DATABASE: "there is no such database",
    }
)


def no_socket(path: str, error: OSError) -> str:
    """Return why a Unix socket cannot be used, and what to do."""
    return f"{path}: {error.strerror or error}; check the socket in the DSN, and that MySQL is running"


def explain(error: Exception, address: str) -> NotCommitted:
    """Convert a connection failure. `address` is what was tried. No I/O."""
    errno = errno_of(error)
    match error:
        case LoginRefused():
            return NotCommitted(None, Kind.CONFIGURATION, Stage.OPENING, str(error))
        case _ReadOnly():
            return NotCommitted(errno, Kind.RECONNECT, Stage.OPENING, f"{address}: {READ_ONLY}")
        case RuntimeError():
            # The driver raises this if the library `cryptography` (its extra `rsa`) is missing.
            reason = "the driver cannot log in; install the package cryptography, or use TLS"
            return NotCommitted(errno, Kind.CONFIGURATION, Stage.OPENING, reason)
    if errno in _LOGIN:
        reason = f"{address}: {_LOGIN[errno]} (error {errno}); check the DSN"
        return NotCommitted(errno, classify(Stage.OPENING, errno), Stage.OPENING, reason)
    problem, reason = explain_connection(error, address, ADVICE)
    if problem is Problem.UNKNOWN:
        return NotCommitted(errno, classify(Stage.OPENING, errno), Stage.OPENING)
    kind = Kind.CONFIGURATION if problem in CERTIFICATE_PROBLEMS else classify(Stage.OPENING, errno)
    return NotCommitted(errno, kind, Stage.OPENING, reason)
