"""A running MySQL server with its databases and accounts, no matter how the sandbox got it.

The code that starts processes is synchronous, so this module uses PyMySQL: short connections with autocommit, and a
timeout for every wait.
"""

from __future__ import annotations

import re
import secrets
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

import pymysql

from orbit.mysql.connection.blocking import connect
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.versions import ServerVersion, parse_version

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from types import TracebackType
    from typing import Self

    from orbit.mysql.dsn import DSN

STATEMENT_TIMEOUT_S = 60
LOCK_WAIT_TIMEOUT_S = 20

# The privileges that Orbit and the receiver need in their databases. Orbit uses one account to migrate its schema
# and to serve. The receiver needs CREATE for `receiver init`, and the other three at run time. `receiver prune --tasks`
# has an account of its own.
PLATFORM_PRIVILEGES = ("SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "ALTER", "INDEX")
RECEIVER_INIT_PRIVILEGES = ("CREATE",)
RECEIVER_RUN_PRIVILEGES = ("SELECT", "INSERT", "UPDATE")
RECEIVER_PRUNE_PRIVILEGES = ("SELECT", "UPDATE", "DELETE")

# No underscore, because it is a wildcard in GRANT. Whether a backslash escapes it depends on partial_revokes.
_PREFIX = re.compile(r"[a-z][a-z0-9]{0,31}")
_PRIVILEGE = re.compile(r"[A-Z]+( [A-Z]+)*")


@contextmanager
def admin_cursor(dsn: DSN) -> Iterator[pymysql.cursors.Cursor]:
    """Open a short connection with autocommit. Connecting, statements and waits for locks have timeouts."""
    connection = connect(
        dsn,
        autocommit=True,
        row_lock_s=LOCK_WAIT_TIMEOUT_S,
        metadata_lock_s=LOCK_WAIT_TIMEOUT_S,
        answer_s=STATEMENT_TIMEOUT_S,
    )
    with connection, connection.cursor() as cursor:
        yield cursor


def read_version(dsn: DSN) -> ServerVersion:
    """Read a server's version. Raises pymysql.MySQLError if it does not answer."""
    with admin_cursor(dsn) as cursor:
        cursor.execute("SELECT VERSION()")
        row = cursor.fetchone()
    return parse_version(str(row[0]) if row else "")


@dataclass(frozen=True, slots=True)
class Database:
    """One database of the sandbox and the administrator's DSN for it."""

    name: str
    admin: DSN


class Control(Protocol):
    """Controls a server that the sandbox has started, for fault tests. Synchronous."""

    @property
    def pid(self) -> int | None:
        """The server's process id, or None if it does not run."""

    @property
    def admin(self) -> DSN:
        """The administrator's account."""

    def start(self) -> None:
        """Start it again after `stop` or `kill`, on the same port and data, and wait until it answers."""

    def stop(self, *, deadline_s: float = ...) -> None:
        """Shut it down with SIGTERM, and after the deadline with SIGKILL."""

    def kill(self) -> None:
        """Send SIGKILL and wait for the end."""

    def pause(self) -> None:
        """Stop the process without ending it. Its sockets stay open, but it does not answer."""

    def resume(self) -> None:
        """Continue after `pause`."""

    def close(self) -> None:
        """End it and remove its data. A second call does nothing."""


@dataclass(slots=True)
class MySQLServer:
    """A real MySQL server. At the end of the context, the databases and accounts made with this object are dropped.

    `way` is a text that says where the server came from. `control` is set if the sandbox started the server itself. It
    can kill, pause and restart it for fault tests. `passed_over` has each preferred way, with the reason against it.
    """

    way: str
    admin: DSN
    version: str
    control: Control | None = None
    _accounts: dict[str, list[str]] = field(default_factory=dict, repr=False)
    passed_over: tuple[str, ...] = ()

    @property
    def pid(self) -> int | None:
        """The server's process id, if the sandbox has started it and it runs."""
        return None if self.control is None else self.control.pid

    def create_database(self, prefix: str) -> Database:
        """Create an empty database with a unique name, so that many sessions can share one server."""
        if _PREFIX.fullmatch(prefix) is None:
            raise ValueError(
                f"database prefix {prefix!r} must have 1 to 32 characters of a-z and 0-9 and begin with a letter"
            )
        name = prefix + secrets.token_hex(6)
        with admin_cursor(self.admin) as cursor:
            cursor.execute(f"CREATE DATABASE `{name}`")
        self._accounts[name] = []
        return Database(name, self.admin.with_database(name))

    def create_account(self, database: Database, privileges: Sequence[str], *, for_tests: bool = False) -> DSN:
        """Create an account with exactly these privileges on this database and nothing else.

        With `for_tests`, it also has them on the database `test_` + its name, which Django's test runner creates.
        """
        for privilege in privileges:
            if _PRIVILEGE.fullmatch(privilege) is None:
                raise ValueError(f"{privilege!r} is not a privilege")
        user, password = "u" + secrets.token_hex(8), secrets.token_urlsafe(18)
        with admin_cursor(self.admin) as cursor:
            # PyMySQL inserts both values into the text, quoted as SQL strings.
            cursor.execute("CREATE USER %s@'%%' IDENTIFIED BY %s", (user, password))
            self._accounts[database.name].append(user)
            for name in (database.name, f"test_{database.name}")[: 1 + for_tests]:
                cursor.execute(f"GRANT {', '.join(privileges)} ON `{name}`.* TO %s@'%%'", (user,))
        return database.admin.with_account(user, password)

    def drop_database(self, database: Database) -> None:
        """Drop a database made here, and its accounts. A second call does nothing."""
        self._drop(database.name)

    def keep_databases(self) -> None:
        """Let `close` leave the databases and accounts that were made so far."""
        self._accounts.clear()

    def close(self) -> None:
        """Drop the databases and accounts made here. If the sandbox has started the server, end it and remove its
        data."""
        if self.control is not None:
            self.control.close()
            self._accounts.clear()
            return
        for name in list(self._accounts):
            self._drop(name)

    def _drop(self, name: str) -> None:
        users = self._accounts.get(name)
        if users is None:
            return
        with admin_cursor(self.admin) as cursor:
            for user in users:
                cursor.execute("DROP USER IF EXISTS %s@'%%'", (user,))
            # A failed test may have left a transaction open. DROP DATABASE would wait for its metadata locks.
            cursor.execute("SELECT id FROM performance_schema.processlist WHERE db = %s", (name,))
            for (connection_id,) in cursor.fetchall():
                with suppress(pymysql.OperationalError):  # it has ended meanwhile
                    cursor.execute("KILL CONNECTION %s", (connection_id,))
            cursor.execute(f"DROP DATABASE IF EXISTS `{name}`")
            cursor.execute(f"DROP DATABASE IF EXISTS `test_{name}`")
        del self._accounts[name]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def connect_existing(dsn: DSN, *, way: str) -> MySQLServer:
    """Use a running server. Raises SandboxError if it does not answer or is not a supported MySQL."""
    host, port = dsn.hosts[0]
    try:
        version = read_version(dsn)
    except (pymysql.MySQLError, OSError, ValueError) as error:
        number = f" {error.args[0]}" if error.args and isinstance(error.args[0], int) else ""
        raise SandboxError(f"the server at {host}:{port} does not answer ({type(error).__name__}{number})") from error
    refusal = version.refusal()
    if refusal is not None:
        raise SandboxError(f"the server at {host}:{port} cannot be used: {refusal}")
    return MySQLServer(way=f"{way}: MySQL {version.text} at {host}:{port}", admin=dsn, version=version.text)
