"""A connection for code without an event loop: migrations, and the administration of the sandbox's servers.

It has the same session settings as a lane. For events and tasks, always use a lane, because only a lane knows whether a
COMMIT was confirmed.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

import pymysql
from pymysql.constants import CLIENT, CR

from orbit.files import UnusableFile
from orbit.mysql.connection.dial import ADVICE, no_socket
from orbit.mysql.connection.driver import watch_socket
from orbit.mysql.connection.primary import is_on_primary
from orbit.mysql.connection.session import READ_VERSION, hides_product, set_statement
from orbit.mysql.connection.tls import LoginRefused, Protection
from orbit.mysql.dsn import DSN, SSLOptions, is_socket
from orbit.network.connect import connect as connect_tcp
from orbit.network.failure import explain

CONNECT_S: Final = 10
IDLE_S: Final = 60


class CannotConnect(pymysql.OperationalError):  # type: ignore[misc]  # - the driver ships no types
    """There is no connection to the server. The message says why, and what to do."""

    def __init__(self, reason: str, errno: int = CR.CR_CONN_HOST_ERROR) -> None:
        super().__init__(errno, reason)

    def __str__(self) -> str:
        return str(self.args[1])


class _Connection(pymysql.Connection):  # type: ignore[misc]  # - the driver ships no types
    """A connection that is not open yet. Its `protection` decides about TLS, whatever the driver's version."""

    def __init__(self, protection: Protection, **options: Any) -> None:
        super().__init__(defer_connect=True, ssl_disabled=True, **options)
        self._protection = protection

    def _request_authentication(self) -> None:
        if self._protection.uses_tls(self.server_capabilities):
            self.ssl, self.ctx = True, self._protection.context
            self.client_flag |= CLIENT.SSL
        self._protection.check_plugin(self._auth_plugin_name.encode(), self.server_capabilities)
        super()._request_authentication()

    def _process_auth(self, plugin_name: bytes, *arguments: Any) -> Any:
        self._protection.check_plugin(plugin_name, self.server_capabilities)
        return super()._process_auth(plugin_name, *arguments)


def connect(
    dsn: DSN,
    *,
    autocommit: bool,
    row_lock_s: int,
    metadata_lock_s: int,
    answer_s: int | None = None,
    client_flag: int = 0,
) -> pymysql.Connection[pymysql.cursors.Cursor]:
    """Connect to the first host that answers. If there are several, it must also accept writes.

    `answer_s` is the time limit for each answer. None is for DDL, which can take hours: the answers of the login then
    have CONNECT_S, and later ones may take for as long as the server's machine acknowledges TCP's keepalive.

    Raises the last host's pymysql.MySQLError. This is CannotConnect if there was no connection, if the file in ssl_ca
    cannot be used, or if the server lacks the TLS that the DSN or the login needs.
    """

    def settings(version: str) -> str:
        return set_statement(idle_s=IDLE_S, row_lock_s=row_lock_s, metadata_lock_s=metadata_lock_s, version=version)

    settle = partial(_settle, settings=settings, autocommit=autocommit)
    return _connect_to_primary(dsn, settle, answer_s, client_flag)


def connect_with_defaults(dsn: DSN) -> pymysql.Connection[pymysql.cursors.Cursor]:
    """Like `connect`, but keep the server's session settings, and allow several statements as mysqlclient does."""
    return _connect_to_primary(dsn, lambda _: None, CONNECT_S, CLIENT.MULTI_STATEMENTS)


def _connect_to_primary(
    dsn: DSN, settle: Callable[[Any], None], answer_s: int | None, client_flag: int = 0
) -> pymysql.Connection[pymysql.cursors.Cursor]:
    dsn = dsn.now()
    for position, (host, port) in enumerate(dsn.hosts, 1):
        last = position == len(dsn.hosts)
        try:
            connection = _connect(
                dsn.ssl,
                host=host,
                port=port,
                user=dsn.user,
                password=dsn.password.encode(errors="surrogateescape"),  # the driver would choose latin-1
                database=dsn.database,
                charset="utf8mb4",
                autocommit=None,
                client_flag=client_flag,
                read_timeout=answer_s or CONNECT_S,
                write_timeout=answer_s or CONNECT_S,
            )
            settle(connection)
        except pymysql.OperationalError:
            if last:
                raise
            continue
        if last or is_on_primary(connection):
            connection._read_timeout = answer_s  # noqa: SLF001 - the driver has no public way to change it
            return connection
        connection.close()
    raise AssertionError("a DSN has at least one host")


def _settle(
    connection: pymysql.Connection[pymysql.cursors.Cursor], settings: Callable[[str], str], *, autocommit: bool
) -> None:
    """Set up the session."""
    try:
        with connection.cursor() as cursor:
            version = connection.get_server_info()
            if hides_product(version):
                cursor.execute(READ_VERSION)
                ((version,),) = cursor.fetchall()
            cursor.execute(settings(version))
        connection.autocommit(autocommit)
    except BaseException:
        connection.close()
        raise


def _connect(tls: SSLOptions, *, host: str, port: int, **options: Any) -> pymysql.Connection[pymysql.cursors.Cursor]:
    try:
        connection = _Connection(Protection(tls, host), host=host, port=port, **options)
    except UnusableFile as error:
        raise CannotConnect(str(error)) from None
    # On a Unix socket, the server expects the password without RSA. The driver's own option leaks a failed socket.
    connection._secure = is_socket(host)  # noqa: SLF001
    try:
        # In a thread, because the caller's thread may have an event loop.
        with ThreadPoolExecutor(1) as thread:
            link = thread.submit(asyncio.run, _open(host, port)).result()
        link.setblocking(True)
        connection.connect(link)
    except LoginRefused as error:
        raise CannotConnect(str(error), CR.CR_SSL_CONNECTION_ERROR) from None
    except (OSError, pymysql.OperationalError) as error:
        # The driver's text contains that of the system, and its exception has no cause.
        cause = getattr(error, "original_exception", error)
        if not isinstance(cause, OSError):
            raise
        reason = no_socket(host, cause) if is_socket(host) else explain(cause, f"{host}:{port}", ADVICE)[1]
        raise CannotConnect(reason) from None
    return connection


async def _open(host: str, port: int) -> socket.socket:
    async with asyncio.timeout(CONNECT_S):
        if not is_socket(host):
            tcp = await connect_tcp(host, port)
            watch_socket(tcp, IDLE_S)
            return tcp
        with socket.socket(socket.AF_UNIX) as link:
            link.setblocking(False)
            await asyncio.get_running_loop().sock_connect(link, host)
            return link.dup()
