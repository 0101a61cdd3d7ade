"""Run a person's SQL in the receiver's database of a sandbox, or name the arguments with which a client gets there."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import pymysql
from pymysql.constants import COMMAND

from orbit.mysql.dsn import DSN, InvalidDSN, SSLMode, is_socket
from orbit.runtime.settings import Environment, SettingsError
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

_VARIABLE: Final = "ORBIT_RECEIVER_DSN"
_OURS: Final = re.compile(r"receiver[0-9a-f]{12}")
"""The name that `open_sandbox` gives this database."""
_SEVERAL_ON: Final = b"\x00\x00"


def database_of(variables: Mapping[str, str]) -> DSN:
    """Return the sandbox's DSN. Raises SandboxError for any other, so that a tutorial's DELETE cannot hit real data."""
    try:
        text = Environment(variables).optional(_VARIABLE)
        dsn = None if text is None else DSN.parse(text, source=_VARIABLE)
    except (SettingsError, InvalidDSN) as error:
        raise SandboxError(str(error)) from None
    if dsn is None or not _OURS.fullmatch(dsn.database or ""):
        todo = "run this in the shell of `orbit dev -- bash --norc`, or export the variables that a sandbox prints"
        raise SandboxError(f"{_VARIABLE} is not that of a sandbox; {todo}")
    return dsn


def run_sql(dsn: DSN, text: str) -> Iterator[list[str]]:
    """Run statements, each with its own commit. Yield the names of the columns and the rows of each result.

    Raises SandboxError at the first one that fails. It has MySQL's own message, since the data is the reader's own.
    """
    try:
        with admin_cursor(dsn) as cursor:
            cursor.execute("SET sql_mode = DEFAULT")  # our own sessions read backslashes differently
            # Only the server can tell where a statement ends. The driver has no public way to ask for this later.
            cursor.connection._execute_command(COMMAND.COM_SET_OPTION, _SEVERAL_ON)  # noqa: SLF001
            cursor.connection._read_packet()  # noqa: SLF001
            cursor.execute(text)
            while True:
                if cursor.description:
                    yield [column[0] for column in cursor.description]
                    yield from ([_shown(value) for value in row] for row in cursor.fetchall())
                if not cursor.nextset():
                    return
    except pymysql.MySQLError as error:
        raise SandboxError(f"MySQL error {': '.join(map(str, error.args[:2]))}") from None


def client_arguments(dsn: DSN) -> list[str]:
    """Return the options of `mysql` and `mysqldump`, with the account's password, and the database's name."""
    host, port = dsn.hosts[0]
    # For the name localhost, these clients would take the default socket instead of the port.
    place = [f"--socket={host}"] if is_socket(host) else ["--protocol=TCP", f"--host={host}", f"--port={port}"]
    tls = [] if dsn.ssl.mode is SSLMode.DISABLED else [f"--ssl-mode={dsn.ssl.mode.name}"]
    files = [] if dsn.ssl.ca is None else [f"--ssl-ca={dsn.ssl.ca}"]
    return [*place, *tls, *files, f"--user={dsn.user}", f"--password={dsn.password}", str(dsn.database)]


def _shown(value: object) -> str:
    if isinstance(value, bytes):
        return f"0x{value.hex()}"
    return "NULL" if value is None else str(value)
