"""Run a person's SQL in the receiver's database of a sandbox, or name the arguments with which a client gets there."""

from __future__ import annotations

import re
import unicodedata
from typing import TYPE_CHECKING, Final

import pymysql
from pymysql.constants import COMMAND, ER, SERVER_STATUS

from orbit.files import without_byte_order_mark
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
_LOOKALIKE: Final = re.compile(r"[\xa0\u2000-\u200d\u2018\u2019\u201c\u201d\u202f\u3000\ufeff\uff08\uff09\uff0c\uff1b]")
"""Spaces and punctuation from web pages and input methods. In MySQL's message they look like those of ASCII."""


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


def run_sql(dsn: DSN, text: str, *, must_commit: bool = False) -> Iterator[list[str]]:
    """Run statements, each with its own commit. Yield the names of the columns and the rows of each result.

    Raises SandboxError at the first one that fails. It has MySQL's own message, since the data is the reader's own.
    With `must_commit`, a transaction that is left open is an error too, because its rows are lost.
    """
    if wrong := re.search(r"[\ud800-\udfff]", text):  # Python's stand-ins for bytes that it could not decode
        raise SandboxError(f"SQL that is not UTF-8 at character {wrong.start() + 1}; convert it to UTF-8")
    try:
        with admin_cursor(dsn) as cursor:
            cursor.connection.decoders = {}  # values are shown as MySQL writes them, not as Python does
            cursor.execute("SET sql_mode = DEFAULT")  # our own sessions read backslashes differently
            # Only the server can tell where a statement ends. The driver has no public way to ask for this later.
            cursor.connection._execute_command(COMMAND.COM_SET_OPTION, _SEVERAL_ON)  # noqa: SLF001
            cursor.connection._read_packet()  # noqa: SLF001
            cursor.execute(without_byte_order_mark(text))
            while True:
                if cursor.description:
                    yield [column[0] for column in cursor.description]
                    yield from ([_shown(value) for value in row] for row in cursor.fetchall())
                if not cursor.nextset():
                    break
            if must_commit and cursor.connection.server_status & SERVER_STATUS.SERVER_STATUS_IN_TRANS:
                raise SandboxError("an open transaction; end it with COMMIT")
    except pymysql.MySQLError as error:
        raise SandboxError(f"MySQL error {': '.join(map(str, error.args[:2]))}{_advice(error)}") from None


def _advice(error: pymysql.MySQLError) -> str:
    """Name a cause that cannot be seen in the text that MySQL quotes."""
    if len(error.args) < 2 or error.args[0] not in {ER.PARSE_ERROR, ER.BAD_FIELD_ERROR}:
        return ""
    message = str(error.args[1])
    if "near 'delimiter" in message.lower():
        return "; remove the DELIMITER lines and end each statement with a semicolon, also one with BEGIN and END"
    if found := _LOOKALIKE.search(message):
        return f"; this text has U+{ord(found[0]):04X} {unicodedata.name(found[0])}, which SQL only takes inside quotes"
    return ""


def client_arguments(dsn: DSN) -> list[str]:
    """Return the options of `mysql` and `mysqldump`, with the account's password, and the database's name."""
    host, port = dsn.hosts[0]
    # For the name localhost, these clients would take the default socket instead of the port.
    place = [f"--socket={host}"] if is_socket(host) else ["--protocol=TCP", f"--host={host}", f"--port={port}"]
    tls = [] if dsn.ssl.mode is SSLMode.PREFERRED else [f"--ssl-mode={dsn.ssl.mode.name}"]
    files = [] if dsn.ssl.ca is None else [f"--ssl-ca={dsn.ssl.ca}"]
    return [*place, *tls, *files, f"--user={dsn.user}", f"--password={dsn.password}", str(dsn.database)]


def _shown(value: object) -> str:
    if isinstance(value, bytes):
        return f"0x{value.hex()}"
    return "NULL" if value is None else str(value)
