"""What a user reads if there is no connection: the same words for HTTP, WebSocket and MySQL, with real certificates."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
import threading
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner

from orbit.cli.main import main as orbit
from orbit.mysql.connection.blocking import CannotConnect
from orbit.mysql.connection.blocking import connect as connect_blocking
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.protocol.json.values import Secret
from orbit.sdk import Credentials, InvalidConfiguration, OrbitClient, TransportError, new_worker_registration
from orbit.server.run.admin import main as admin
from receiver.cli import main as receiver
from tests.support.wire.fake_workers import CAPABILITY
from tests.support.wire.tls import Authority

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

    from click import Command

TOKEN = "canary-" + "x" * 32
GREETING = (
    b"\x0a8.4.0\x00"
    + struct.pack("<I", 1)
    + b"saltsalt\x00"
    # All capabilities of MySQL 8.4, among them TLS.
    + b"\xff\xff\xff\x02\x00\xff\xdf\x15"
    + b"\x00" * 10
    + b"saltsaltsalt\x00caching_sha2_password\x00"
)


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A port on which nobody listens. It is bound, so that no other test can get it."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@asynccontextmanager
async def _server(context: ssl.SSLContext, *, mysql: bool) -> AsyncIterator[int]:
    """A server that does nothing after the TLS handshake."""

    def serve() -> None:
        while True:
            try:
                link, _ = listener.accept()
            except OSError:  # the test is over
                return
            with link, suppress(OSError):
                if mysql:
                    link.sendall(struct.pack("<I", len(GREETING)) + GREETING)
                    link.recv(36, socket.MSG_WAITALL)  # the request for TLS
                with context.wrap_socket(link, server_side=True, do_handshake_on_connect=False) as tls:
                    try:
                        tls.do_handshake()
                    except ssl.SSLError:
                        # Closing with unread data would discard the alert that says why.
                        while context.verify_mode is ssl.CERT_REQUIRED and socket.socket.recv(tls, 65_536):
                            pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            await asyncio.to_thread(thread.join)


async def _orbits_words(host: str, port: int) -> str:
    """Return the message, after checking that all three ways to Orbit have the same."""
    registration = new_worker_registration("a" * 32, 1, [CAPABILITY])
    async with OrbitClient(f"https://{host}:{port}", Credentials(queue_id="a" * 32, token=Secret(TOKEN))) as client:
        messages = set()
        for call in (
            client.get_task("b" * 32),
            client.open_channel("/v1/events", "pulse.events.v1"),
            client.dial_worker(registration),
        ):
            with pytest.raises(TransportError) as caught:
                await call
            assert not caught.value.outcome_unknown
            messages.add(caught.value.reason)
    assert len(messages) == 1, messages
    (message,) = messages
    return message


async def _mysqls_words(host: str, port: int, **expected: Any) -> str:
    """Return the message, after checking that a lane and a migration have the same."""
    dsn = DSN.parse(f"mysql://u:{TOKEN}@{host}:{port}/d?ssl_mode=VERIFY_IDENTITY")
    lane = Lane(dsn, name="test")

    async def work(_: Any) -> None:
        raise AssertionError("there is no connection")

    with pytest.raises(NotCommitted) as caught:
        await lane.read(work, budget_s=20)
    assert expected == {name: getattr(caught.value, name) for name in expected}, caught.value
    with pytest.raises(CannotConnect) as blocking:
        await asyncio.to_thread(connect_blocking, dsn, autocommit=True, row_lock_s=1, metadata_lock_s=1)
    assert str(blocking.value) == caught.value.reason
    await lane.close()
    return caught.value.reason


@pytest.mark.parametrize(
    ("host", "days", "trusted", "words", "to_orbit", "to_mysql"),
    [
        (
            "localhost",
            2,
            False,
            "the server's certificate is from an unknown authority",
            "if it is your company's, set SSL_CERT_FILE to a file with its certificate",
            "set ssl_ca in the DSN to a file with the authority's certificate",
        ),
        (
            "localhost",
            0.5,
            True,
            "the server's certificate has expired",
            "renew it on the server, or correct this machine's clock",
            "renew it on the server, or correct this machine's clock",
        ),
        (
            "127.0.0.1",
            2,
            True,
            "the server's certificate is for another host name",
            "use a name from the certificate in the URL of Orbit",
            "use a name from the certificate in the DSN, or ssl_mode=VERIFY_CA",
        ),
    ],
    ids=["authority", "expired", "name"],
)
async def test_a_refused_certificate_is_explained(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    host: str,
    days: float,
    trusted: bool,
    words: str,
    to_orbit: str,
    to_mysql: str,
) -> None:
    authority = Authority(tmp_path, days=days)
    if trusted:
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate))
    async with _server(authority.server, mysql=False) as port:
        assert await _orbits_words(host, port) == f"cannot connect to {host}:{port}: {words}; {to_orbit}"
    async with _server(authority.server, mysql=True) as port:
        message = await _mysqls_words(host, port, kind=Kind.CONFIGURATION)
        assert message == f"cannot connect to {host}:{port}: {words}; {to_mysql}"


async def test_a_server_that_wants_a_certificate_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    authority.ask_clients()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate))
    credentials = Credentials(queue_id="a" * 32, token=Secret(TOKEN))
    async with (
        _server(authority.server, mysql=False) as port,
        OrbitClient(f"https://localhost:{port}", credentials) as client,
    ):
        with pytest.raises(TransportError) as caught:
            await client.get_task("b" * 32)
    assert not caught.value.outcome_unknown
    assert caught.value.reason == (
        f"cannot connect to localhost:{port}: the server refuses this program's certificate, or wants one;"
        " check ORBIT_CLIENT_CERT_FILE and ORBIT_CLIENT_KEY_FILE"
    )


async def test_a_closed_port_and_an_unknown_name_are_explained(
    closed_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    tried = f"cannot connect to localhost:{closed_port}: connection refused; "
    assert await _orbits_words("localhost", closed_port) == tried + "check the URL of Orbit, and that it is running"
    assert (
        await _mysqls_words("localhost", closed_port, errno=2003, kind=Kind.RECONNECT)
        == tried + "check host and port in the DSN, and that MySQL is running"
    )

    def unknown(*_: Any, **__: Any) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "canary")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    tried = "cannot connect to nowhere.test:1: the host name is unknown; "
    assert await _orbits_words("nowhere.test", 1) == tried + "check the URL of Orbit"
    assert await _mysqls_words("nowhere.test", 1, kind=Kind.RECONNECT) == tried + "check the host in the DSN"


async def test_a_file_with_certificates_that_cannot_be_used_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing, empty = tmp_path / "missing.pem", tmp_path / "empty.pem"
    empty.touch()
    for path, reason in ((missing, "No such file or directory"), (empty, "has no certificate in PEM format")):
        monkeypatch.setenv("SSL_CERT_FILE", str(path))
        with pytest.raises(InvalidConfiguration, match=f"^SSL_CERT_FILE: {path}: {reason}$"):
            OrbitClient("https://orbit.test", Credentials(queue_id="a" * 32, token=Secret(TOKEN)))
        assert await _mysqls_words("localhost", 1, kind=Kind.CONFIGURATION) == f"SSL_CERT_FILE: {path}: {reason}"
    monkeypatch.delenv("SSL_CERT_FILE")
    monkeypatch.setenv("SSL_CERT_DIR", str(missing))
    with pytest.raises(InvalidConfiguration, match=f"^SSL_CERT_DIR: {missing}: no such directory$"):
        OrbitClient("https://orbit.test", Credentials(queue_id="a" * 32, token=Secret(TOKEN)))


@pytest.mark.parametrize(("command", "arguments"), [(orbit, ["task", "list"]), (receiver, ["consume"])])
def test_a_command_ends_with_2_for_such_a_file(tmp_path: Path, command: Command, arguments: list[str]) -> None:
    missing = tmp_path / "missing.pem"
    settings = {
        "ORBIT_URL": "https://localhost:1",
        "ORBIT_TOKEN": TOKEN,
        "ORBIT_QUEUE_ID": "a" * 32,
        "ORBIT_SUBSCRIPTION_ID": "b" * 32,
        "ORBIT_RECEIVER_DSN": "mysql://u:p@localhost:1/d",
        "SSL_CERT_FILE": str(missing),
    }
    result = CliRunner().invoke(command, arguments, env=settings)
    assert result.exit_code == 2
    assert result.stderr.splitlines()[-1] == f"error: SSL_CERT_FILE: {missing}: No such file or directory"


@pytest.mark.parametrize(
    ("command", "arguments", "side"),
    [
        (receiver, ["init"], " (the database in ORBIT_RECEIVER_DSN)"),
        (admin, ["migrate"], ""),
        (orbit, ["task", "list"], "; nothing was sent"),
    ],
)
def test_a_command_says_where_it_tried_to_connect(
    command: Command, arguments: list[str], side: str, closed_port: int
) -> None:
    settings = {
        "ORBIT_URL": f"http://localhost:{closed_port}",
        "ORBIT_TOKEN": TOKEN,
        "ORBIT_QUEUE_ID": "a" * 32,
        "ORBIT_RECEIVER_DSN": f"mysql://u:p@localhost:{closed_port}/d",
        "ORBIT_MYSQL_DSN": f"mysql://u:p@localhost:{closed_port}/d",
    }
    result = CliRunner().invoke(command, arguments, env=settings)
    assert result.exit_code == 1
    assert result.stderr.startswith(f"error: cannot connect to localhost:{closed_port}: connection refused; check ")
    assert result.stderr.endswith(f"is running{side}\n")
