"""What a failed connect means, what a session is set to, and the driver's internals that we rely on."""

from __future__ import annotations

import inspect
import socket
import ssl
from dataclasses import replace

import aiomysql
import pytest
from aiomysql.connection import MySQLResult
from pymysql.err import InternalError, OperationalError

from orbit.mysql.connection.dial import ADVICE, explain
from orbit.mysql.connection.driver import Connection, errno_of
from orbit.mysql.connection.tls import LoginRefused, Protection
from orbit.mysql.dsn import SSLMode, SSLOptions
from orbit.mysql.errors import Kind, Stage
from orbit.mysql.times import LaneTimes
from orbit.network.failure import Problem

TRIED = "cannot connect to db.test:3306"


def _unreachable(cause: Exception) -> OperationalError:
    error = OperationalError(2003, "Can't connect to MySQL server on 'canary'")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "errno", "kind", "reason"),
    [
        (LoginRefused("the server offers no TLS"), None, Kind.CONFIGURATION, "the server offers no TLS"),
        (TimeoutError(), None, Kind.RECONNECT, f"{TRIED}: no answer in time"),
        (_unreachable(TimeoutError()), 2003, Kind.RECONNECT, f"{TRIED}: no answer in time"),
        (
            _unreachable(ConnectionRefusedError()),
            2003,
            Kind.RECONNECT,
            f"{TRIED}: connection refused; check host and port in the DSN, and that MySQL is running",
        ),
        (
            _unreachable(socket.gaierror(-2, "canary")),
            2003,
            Kind.RECONNECT,
            f"{TRIED}: the host name is unknown; check the host in the DSN",
        ),
        (_unreachable(OSError(113, "canary")), 2003, Kind.RECONNECT, f"{TRIED}: the system reports: No route to host"),
        (
            _unreachable(ssl.SSLCertVerificationError("canary")),
            2003,
            Kind.CONFIGURATION,
            f"{TRIED}: the server's certificate is not valid",
        ),
        (
            _unreachable(ssl.SSLError("canary")),
            2003,
            Kind.RECONNECT,
            f"{TRIED}: the TLS handshake failed; {ADVICE[Problem.TLS]}",
        ),
        (
            OperationalError(1045, "Access denied for user 'canary'"),
            1045,
            Kind.CONFIGURATION,
            "db.test:3306: wrong user name or password, or the account requires ssl_cert (error 1045); check the DSN",
        ),
        (
            OperationalError(1044, "Access denied for user 'canary' to database 'canary'"),
            1044,
            Kind.CONFIGURATION,
            "db.test:3306: there is no such database, or the account has no access to it (error 1044); check the DSN",
        ),
        (OperationalError(1040, "Too many connections"), 1040, Kind.BACK_OFF, ""),
        (OperationalError(2013, "Lost connection"), 2013, Kind.RECONNECT, ""),
        (
            RuntimeError("'cryptography' package is required"),
            None,
            Kind.CONFIGURATION,
            "the driver cannot log in; install the package cryptography, or use TLS",
        ),
        (OperationalError("caching sha2: Unknown packet"), None, Kind.RECONNECT, ""),
        (InternalError("Packet sequence number wrong - got 1 expected 2"), None, Kind.RECONNECT, ""),
    ],
)
def test_a_failed_connect_is_explained_without_the_servers_text(
    error: Exception, errno: int | None, kind: Kind, reason: str
) -> None:
    failure = explain(error, "db.test:3306")
    assert (failure.errno, failure.kind, failure.stage, failure.reason) == (errno, kind, Stage.OPENING, reason)
    assert "canary" not in str(failure)


@pytest.mark.parametrize(
    ("error", "errno"),
    [
        (OperationalError(1205, "x"), 1205),
        (OperationalError("no number"), None),
        (OperationalError(), None),
        (RuntimeError(1205), None),
        (OSError(111, "x"), None),
    ],
)
def test_an_error_number_is_only_taken_from_the_drivers_own_errors(error: Exception, errno: int | None) -> None:
    assert errno_of(error) == errno


@pytest.mark.parametrize(
    ("mode", "check_hostname", "verify_mode"),
    [
        (SSLMode.VERIFY_IDENTITY, True, ssl.CERT_REQUIRED),
        (SSLMode.VERIFY_CA, False, ssl.CERT_REQUIRED),
        (SSLMode.REQUIRED, False, ssl.CERT_NONE),
        (SSLMode.PREFERRED, False, ssl.CERT_NONE),
    ],
)
def test_tls_checks_what_its_mode_says(mode: SSLMode, check_hostname: bool, verify_mode: ssl.VerifyMode) -> None:
    context = Protection(SSLOptions(mode, None), "db.example").context
    assert context is not None
    assert context.check_hostname is check_hostname
    assert context.verify_mode is verify_mode
    assert context.minimum_version >= ssl.TLSVersion.TLSv1_2


def test_without_tls_there_is_no_context() -> None:
    assert Protection(SSLOptions(SSLMode.DISABLED, None), "db.example").context is None


@pytest.mark.parametrize(
    "changes",
    [
        {"connect_s": 0.0},
        {"statement_s": -1.0},
        {"commit_s": 0.0},
        {"cleanup_s": 0.0},
        {"idle_s": 0.0},
        {"unacknowledged_s": 0.0},
        {"wait_timeout_s": 0},
        {"row_lock_s": 0},
        {"metadata_lock_s": 0},
    ],
)
def test_times_that_make_no_sense_are_refused(changes: dict[str, float]) -> None:
    with pytest.raises(ValueError, match="lane must be positive"):
        replace(LaneTimes(), **changes)  # type: ignore[arg-type]  # - mypy cannot see which field is which


def test_the_server_gives_up_waiting_before_the_client_does() -> None:
    times = LaneTimes()
    assert max(times.row_lock_s, times.metadata_lock_s) < min(times.statement_s, times.commit_s)


def _source(function: object) -> str:
    return inspect.getsource(function)  # type: ignore[arg-type]  # - a function, from a driver without types


def test_aiomysql_internals_are_unchanged() -> None:
    """Breaks when aiomysql changes them; then orbit/mysql/connection/driver.py has to be read again."""
    assert aiomysql.__version__.startswith("0.3.")
    base = aiomysql.Connection
    # A command is written at once and nothing is awaited between the call and the write, so "COMMIT was handed to the
    # socket" is "commit() was called on an open connection".
    execute = _source(base._execute_command)
    assert "_ensure_alive()" in execute
    assert "drain" not in execute
    assert _source(base.commit).count("await") == 2
    # A cancelled read closes the connection, and the flags of an OK packet are kept.
    assert _source(base._read_packet).count("_close_on_cancel()") == 2
    assert "self.server_status = ok.server_status" in _source(base._read_ok_packet)
    # What is overridden is called by that name, and its answer is used.
    assert "await self._read_query_result" in _source(base.query)
    assert "await self._get_server_information()" in _source(base._connect)
    assert "await self._request_authentication()" in _source(base._connect)
    assert "self._check_packet_is_eof(packet)" in _source(MySQLResult._read_rowdata_packet)
    assert "_show_warnings" not in _source(base.query) + _source(base._read_query_result)
    for name in ("_read_query_result", "_get_server_information", "_request_authentication", "close"):
        assert inspect.signature(getattr(base, name)) == inspect.signature(getattr(Connection, name)).replace(
            return_annotation=inspect.Signature.empty,
            parameters=[
                parameter.replace(annotation=inspect.Parameter.empty)
                for parameter in inspect.signature(getattr(Connection, name)).parameters.values()
            ],
        )
