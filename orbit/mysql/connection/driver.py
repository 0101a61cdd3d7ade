"""The only module that uses internals of aiomysql (0.3.2; a test fails if they change).

It needs some features that are not public: the status flags of the last packet (aiomysql ignores those at the end of a
result set), whether the connection was closed before a statement is sent, the socket, and closing a connection without
sending buffered data. It disables some others: several statements in one text (until `allow_several`), SHOW WARNINGS
after statements with a warning, and its own decisions about TLS and clear-text passwords.

Nothing is sent before the previous request is answered. MySQL would accept that, but MySQL Router and ProxySQL do not.
"""

from __future__ import annotations

import asyncio
import getpass
import itertools
import os
import socket
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Protocol, cast

from pymysql.constants import CLIENT, COMMAND, CR, SERVER_STATUS
from pymysql.err import Error, InternalError, OperationalError
from pymysql.protocol import MysqlPacket

from orbit.mysql.connection.application import Application
from orbit.mysql.connection.results import decoder_of, describe, field_of, read_row
from orbit.mysql.connection.tls import LoginRefused, Protection
from orbit.network.connect import connect
from orbit.network.handover import disown, handing_over

_USER_VARIABLE: Final = "LOGNAME"


@contextmanager
def _user_named() -> Iterator[None]:
    """Give the process a user name while aiomysql is imported. In a container, it often has none.

    aiomysql then asks for the name, although every DSN has a user. If neither passwd nor a variable has the name,
    Python 3.13 answers with an OSError, which aiomysql does not expect.
    """
    try:
        getpass.getuser()
    except (KeyError, OSError):
        os.environ[_USER_VARIABLE] = "unknown"
        try:
            yield
        finally:
            del os.environ[_USER_VARIABLE]
    else:
        yield


with _user_named():
    import aiomysql
    from aiomysql.connection import EOFPacketWrapper, MySQLResult, _open_connection, _open_unix_connection

_QUIT: Final = b"\x01\x00\x00\x00\x01"
"""COM_QUIT: length 1, sequence 0, command 1. The server answers by closing."""
_SEVERAL_ON: Final = b"\x00\x00"
_SEVERAL_OFF: Final = b"\x01\x00"
"""The arguments of COM_SET_OPTION."""
_HEAD_BYTES: Final = 4
"""The head of each packet: three bytes of length, and its number."""
_LONGEST_BYTES: Final = 0xFFFFFF
"""Longer contents are split into several packets."""
_ERROR: Final = b"\xff"
_END: Final = 0xFE
_END_BYTES: Final = 9
"""A row can also begin with the byte `_END`, but is then longer."""
_DOUBLES_QUOTES: Final = SERVER_STATUS.SERVER_STATUS_NO_BACKSLASH_ESCAPES
_KEEPALIVE_IDLE_S: Final = 5
_KEEPALIVE_INTERVAL_S: Final = 2
_KEEPALIVE_PROBES: Final = 3
_OWN_IDS: Final = itertools.count(-1, -1)


class Result(Protocol):
    """What a statement brought back; `rows` is None when it returns none by nature."""

    rows: tuple[tuple[Any, ...], ...] | None
    affected_rows: int
    warning_count: int
    has_next: bool


class _Result(MySQLResult):  # type: ignore[misc]  # - aiomysql ships no types
    """The answer to a statement. It reads rows like the driver, but in a fraction of the time."""

    connection: Any

    async def _get_descriptions(self) -> None:
        connection = self.connection
        columns = [await connection.read_data() for _ in range(self.field_count)]
        self.converters = list(map(decoder_of, columns))
        if connection.application is not None:
            self.description = tuple(map(describe, columns))
            self.fields = tuple(map(field_of, columns))
        if not MysqlPacket(await connection.read_data(), connection.encoding).is_eof_packet():
            raise InternalError("the columns of a result did not end")

    async def _read_rowdata_packet(self) -> None:
        connection = self.connection
        decoders = self.converters
        rows: list[tuple[Any, ...]] = []
        while True:
            data = await connection.read_data()
            if data[0] == _END and len(data) < _END_BYTES:
                break
            rows.append(read_row(data, decoders))
        self._check_packet_is_eof(MysqlPacket(data, connection.encoding))
        self.connection = None
        self.affected_rows = len(rows)
        self.rows = tuple(rows)

    def _check_packet_is_eof(self, packet: Any) -> bool:
        if not packet.is_eof_packet():
            return False
        end = EOFPacketWrapper(packet)
        self.warning_count = end.warning_count
        self.has_next = end.has_next
        # OceanBase only sets this flag in OK packets. A statement that returns rows cannot change the mode.
        self.server_status = end.server_status & ~_DOUBLES_QUOTES | self.connection.server_status & _DOUBLES_QUOTES
        return True


class Connection(aiomysql.Connection):  # type: ignore[misc]  # - aiomysql ships no types
    """One connection. It never reconnects. After a connection failure, it stays closed."""

    _writer: asyncio.StreamWriter | None
    _reader: Any
    application: Application | None = None
    """Known once the connection has been prepared for a user's statements."""
    as_application = False
    """Whether the session has the application's settings now. They can outlast a transaction."""
    identity: tuple[int, str] | None = None
    """Known once `Transaction.identity` has asked for it."""
    _several = False
    """Whether a text can have several statements now."""
    _supports_several: bool | None = None
    """Whether such texts reach the server. None until one is first wanted."""

    def __init__(self, *, protection: Protection, password: str = "", **options: Any) -> None:
        # The driver encodes the password as latin-1 in every kind of login. This makes it send the bytes of UTF-8.
        options["password"] = password.encode(errors="surrogateescape").decode("latin-1")
        # Like SQLAlchemy, use FOUND_ROWS: an UPDATE counts the matched rows. Triggers could influence the changed rows.
        super().__init__(client_flag=CLIENT.FOUND_ROWS, **options)
        # Allow only one statement in a text, so that a text cannot contain a second statement such as COMMIT.
        self.client_flag &= ~CLIENT.MULTI_STATEMENTS
        self._own_id = next(_OWN_IDS)
        self._protection = protection

    async def open(self) -> None:
        """Connect and log in, without a time limit. Safe to cancel. Call `drop` after any failure.

        This replaces the driver's `_connect`, which never tries a second address of the host.
        """
        try:
            if self._unix_socket:
                self._reader, self._writer = await _open_unix_connection(self._unix_socket)
                self._secure = True  # as with TLS, the server expects the password without RSA
            else:
                with handing_over(await connect(self._host, self._port)) as link:
                    self._reader, self._writer = await _open_connection(sock=link)
            self._next_seq_id = 0
            await self._get_server_information()
            await self._request_authentication()
        except OSError as error:
            raise OperationalError(CR.CR_CONN_HOST_ERROR, "cannot connect") from error

    async def send(self, sql: bytes) -> Result:
        """Send one statement and read its whole answer. A cancellation closes the connection."""
        await self.query(sql)
        return cast("Result", self._result)

    async def next_answer(self) -> Result:
        """Read the answer to the next statement of the same text. A cancellation closes the connection."""
        await self.next_result()
        return cast("Result", self._result)

    async def allow_several(self) -> bool:
        """Allow several statements in one text if possible, and return whether it is. A cancellation closes."""
        if self._supports_several is None:
            self._supports_several = await self._try_several()
        elif self._supports_several and not self._several:
            await self._set_option(_SEVERAL_ON)
        return self._several

    async def _try_several(self) -> bool:
        try:
            await self._set_option(_SEVERAL_ON)
            # MySQL Router with connection sharing accepts the option, and refuses such texts.
            if (await self.send(b"DO 0;DO 0")).has_next:
                await self.next_answer()
                return True
        except Error:
            if self.lost:
                raise
        await self.forbid_several()
        return False

    async def forbid_several(self) -> None:
        """Make the server refuse a second statement in a text, until `allow_several`. A cancellation closes."""
        if self._several:
            await self._set_option(_SEVERAL_OFF)

    async def _set_option(self, option: bytes) -> None:
        await self._execute_command(COMMAND.COM_SET_OPTION, option)
        await self.read_data()
        self._several = option == _SEVERAL_ON

    @property
    def connection_id(self) -> int:
        """Return the server's thread id, which KILL and the process list use.

        MySQL Router tells every client 0. A negative number then tells the connections of this process apart.
        """
        return int(self.thread_id()) or self._own_id

    @property
    def in_transaction(self) -> bool:
        """Read SERVER_STATUS_IN_TRANS of the last OK or EOF packet; an ERR packet carries no flags."""
        return bool(self.server_status & SERVER_STATUS.SERVER_STATUS_IN_TRANS)

    @property
    def doubles_quotes(self) -> bool:
        """Return whether the session uses NO_BACKSLASH_ESCAPES. `literals` needs this mode."""
        return bool(self.server_status & _DOUBLES_QUOTES)

    @property
    def lost(self) -> bool:
        """Return whether the connection is known to be lost. Sends nothing."""
        return self._writer is None or self._writer.transport.is_closing() or self._reader.eof_received

    def drop(self) -> None:
        """Close at once, and discard data that is not sent yet."""
        self.close()

    async def leave(self, limit_s: float) -> None:
        """Send COM_QUIT and close. If this takes longer than `limit_s` seconds, drop the connection.

        Safe to cancel: the connection is always closed.
        """
        writer = self._writer
        if writer is None or self.lost:
            self.drop()  # uvloop raises RuntimeError for a write after a reset
            return
        self._writer = self._reader = None
        writer.write(_QUIT)
        writer.close()
        try:
            async with asyncio.timeout(limit_s):
                await writer.wait_closed()
        except (OSError, TimeoutError):
            pass
        finally:
            writer.transport.abort()

    def close(self) -> None:
        # The driver's close() would first send the buffered data, and a COMMIT in it could still arrive at the server.
        if self._writer is not None:
            self._writer.transport.abort()
        super().close()

    def watch_link(self, unacknowledged_s: float) -> None:
        """Let the kernel detect a dead connection within seconds (tcp(7)). By default, this takes hours."""
        if self._unix_socket:
            return
        assert self._writer is not None
        watch_socket(self._writer.transport.get_extra_info("socket"), unacknowledged_s)

    async def read_data(self) -> bytes:
        """Read the content of the next packet. Raises the error that it contains."""
        data = self._received()
        if data is None or data[:1] == _ERROR:
            packet = await super()._read_packet() if data is None else MysqlPacket(data, self.encoding)
            packet.check_error()
            data = cast("bytes", packet.get_all_data())
        return data

    async def _read_packet(self, packet_type: Any = MysqlPacket) -> Any:
        data = self._received()
        if data is None:
            return await super()._read_packet(packet_type)
        packet = packet_type(data, self.encoding)
        packet.check_error()
        return packet

    def _received(self) -> bytes | None:
        """Return the content of the next packet if all of it has arrived, and in the right order."""
        buffer = None if self._reader is None else self._reader._buffer  # noqa: SLF001 - it has no public method that does not wait
        if not buffer or len(buffer) < _HEAD_BYTES:
            return None
        end = _HEAD_BYTES + int.from_bytes(buffer[:3], "little")
        if len(buffer) < end or end > _LONGEST_BYTES or buffer[3] != self._next_seq_id:
            return None  # the driver reads long packets, and reports those that are out of order
        data = bytes(buffer[_HEAD_BYTES:end])
        del buffer[:end]
        self._reader._maybe_resume_transport()  # noqa: SLF001 - as after each of its own reads
        self._next_seq_id = (self._next_seq_id + 1) % 256
        return data

    async def _read_query_result(self, unbuffered: bool = False) -> None:
        self._result = None
        result = _Result(self)
        await result.read()
        self._result = result
        self._affected_rows = result.affected_rows
        if result.server_status is not None:
            self.server_status = result.server_status

    async def _get_server_information(self) -> None:
        await super()._get_server_information()
        if "mariadb" in self.server_version.lower():
            raise LoginRefused("the server is MariaDB, not MySQL")

    async def _request_authentication(self) -> None:
        if self._protection.uses_tls(self.server_capabilities):
            self._ssl_context = self._protection.context
            self.client_flag |= CLIENT.SSL
        self._protection.check_plugin(self._server_auth_plugin.encode(), self.server_capabilities)
        try:
            await super()._request_authentication()
        except (asyncio.CancelledError, OSError) as error:
            # For TLS, the driver hands a copy of the socket to the loop, and only keeps it in a local variable.
            for frame, _ in traceback.walk_tb(error.__traceback__):
                if isinstance(link := frame.f_locals.get("raw_sock"), socket.socket):
                    disown(link)
            raise

    async def _process_auth(self, plugin_name: bytes, auth_packet: Any) -> Any:
        self._protection.check_plugin(plugin_name, self.server_capabilities)
        return await super()._process_auth(plugin_name, auth_packet)


def watch_socket(link: socket.socket, unacknowledged_s: float) -> None:
    """Let the kernel end a TCP connection with keepalive, if its other end acknowledges nothing for so long."""
    options = {
        "TCP_KEEPIDLE": _KEEPALIVE_IDLE_S,
        "TCP_KEEPALIVE": _KEEPALIVE_IDLE_S,  # its name on macOS
        "TCP_KEEPINTVL": _KEEPALIVE_INTERVAL_S,
        "TCP_KEEPCNT": _KEEPALIVE_PROBES,
        "TCP_USER_TIMEOUT": int(unacknowledged_s * 1000),
    }
    for name, value in options.items():
        # Where the system lacks an option, the deadlines of statements still find a dead connection.
        with suppress(AttributeError, OSError):
            link.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def from_driver(error: BaseException) -> bool:
    """Return whether an exception is about the server or the connection, and not about a value."""
    return isinstance(error, Error | OSError)


def errno_of(error: BaseException) -> int | None:
    """Return the error number of a driver's exception, or None. Many exceptions of aiomysql have none."""
    if isinstance(error, Error) and error.args and isinstance(error.args[0], int):
        return error.args[0]
    return None
