"""Which connections are encrypted, and where a password may be sent as clear text. Both drivers must agree."""

import asyncio
import socket
import socketserver
import ssl
from contextlib import suppress
from dataclasses import replace
from tempfile import TemporaryDirectory

import pymysql
import pytest
from pymysql.constants import CLIENT

from orbit.mysql.connection.blocking import connect
from orbit.mysql.dsn import DSN, is_socket
from orbit.mysql.errors import Kind, NotCommitted, Stage, classify
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from tests.support.database.lanes import PATIENCE_S, PATIENT
from tests.support.database.wiretap import ELSEWHERE, wiretap
from tests.support.wire.tls import Authority
from toxiproxy import MySQLProxy, Point

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]

CIPHER = "SHOW SESSION STATUS LIKE 'Ssl_cipher'"
TOKEN = "X-Amz-Signature=%2F&" * 100
SWITCH = b"\xfemysql_clear_password\0"
DENIED = b"\xff\x15\x04#28000Access denied"
GREETING = b"\x0a8.4.0\0\1\0\0\0saltsalt\0%b\xff\2\0%b\x15%bsaltsaltsalt\0%b\0"
FAILURES = (NotCommitted, pymysql.OperationalError)


async def cipher_of_lane(dsn):
    async with Lane(dsn, PATIENT) as lane:
        ((_, cipher),) = await lane.read(lambda tx: tx.fetch(Statement(CIPHER)), budget_s=PATIENCE_S)
    return cipher


async def cipher_of_blocking(dsn):
    def ask():
        with connect(dsn, autocommit=True, row_lock_s=1, metadata_lock_s=1) as connection:
            cursor = connection.cursor()
            cursor.execute(CIPHER)
            return cursor.fetchone()[1]

    return await asyncio.to_thread(ask)


@pytest.fixture(params=[cipher_of_lane, cipher_of_blocking], ids=["lane", "blocking"])
def cipher_of(request):
    return request.param


def with_options(dsn, options):
    return DSN.parse(f"{dsn.render()}?{options}")


def is_configuration(error):
    kind = error.kind if isinstance(error, NotCommitted) else classify(Stage.OPENING, error.args[0])
    return kind is Kind.CONFIGURATION


@pytest.mark.parametrize(
    ("host", "options", "encrypted"),
    [
        (ELSEWHERE, "", True),
        (ELSEWHERE, "ssl-mode=preferred", True),
        (ELSEWHERE, "ssl_mode=DISABLED", False),
        (ELSEWHERE, "ssl_disabled=true", False),
        ("127.0.0.1", "", False),
        ("127.0.0.1", "ssl_mode=REQUIRED", True),
    ],
)
async def test_a_server_beyond_loopback_gets_tls_unless_it_is_turned_off(lane_db, cipher_of, host, options, encrypted):
    async with wiretap(lane_db.dsn) as (dsn, connections):
        cipher = await cipher_of(with_options(dsn.with_host(host, dsn.hosts[0][1]), options))
    assert bool(cipher) is encrypted
    assert [b"Ssl_cipher" in sent for sent in connections] == [not encrypted]


async def test_each_host_of_a_dsn_is_judged_by_itself(lane_db, cipher_of):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        async with wiretap(lane_db.dsn) as (dsn, _):
            assert await cipher_of(replace(dsn, hosts=(refusing.getsockname(), *dsn.hosts)))


async def test_a_server_without_tls_still_works(lane_db, cipher_of):
    async with MySQLProxy(*lane_db.dsn.hosts[0]) as proxy:
        assert await cipher_of(lane_db.dsn.with_host(ELSEWHERE, proxy.port)) == ""


async def test_a_server_without_tls_gets_no_login_if_tls_is_required(lane_db, cipher_of):
    async with MySQLProxy(*lane_db.dsn.hosts[0]) as proxy:
        with pytest.raises(FAILURES, match="the server offers no TLS") as refused:
            await cipher_of(with_options(lane_db.dsn.with_host(ELSEWHERE, proxy.port), "ssl_mode=REQUIRED"))
        await proxy.journal.wait_for(lambda entry: entry.point is Point.CLIENT_CLOSED, PATIENCE_S)
        assert not proxy.journal.at(Point.LOGIN, Point.REFUSED)
    assert is_configuration(refused.value)


class Asking(socketserver.BaseRequestHandler):
    """Asks for a password as Amazon RDS does. MySQL's own packages have no plugin for that."""

    def handle(self):
        server = self.server
        flags = CLIENT.CAPABILITIES | CLIENT.CONNECT_WITH_DB | (CLIENT.SSL if server.tls else 0)
        flags = flags.to_bytes(4, "little")
        self.number = 0
        with suppress(OSError):
            self.ask(GREETING % (flags[:2], flags[2:], bytes(10), server.first_plugin))
            if server.tls:
                self.request = server.tls.wrap_socket(self.request, server_side=True)
                self.listen()
            self.ask(server.switch)
            self.send(DENIED)
        self.request.close()

    def ask(self, content):
        self.send(content)
        self.listen()

    def send(self, content):
        self.request.sendall(len(content).to_bytes(3, "little") + bytes([self.number]) + content)
        self.number += 1

    def listen(self):
        self.server.received.append(self.read(int.from_bytes(self.read(4)[:3], "little")))
        self.number += 1

    def read(self, size):
        data = b""
        while len(data) < size and (more := self.request.recv(size - len(data))):
            data += more
        return data


async def log_in(cipher_of, host, options="", *, first_plugin=b"caching_sha2_password", switch=SWITCH, tls=None):
    """Return the failure of a login with a token, and whether the server has got that token."""
    kind = socketserver.UnixStreamServer if is_socket(host) else socketserver.TCPServer
    with kind(host if is_socket(host) else ("127.0.0.1", 0), Asking) as server:
        vars(server).update(first_plugin=first_plugin, switch=switch, tls=tls, received=[], timeout=PATIENCE_S)
        dsn = DSN(((host, 0 if is_socket(host) else server.server_address[1]),), "user", TOKEN, "shop")
        serving = asyncio.create_task(asyncio.to_thread(server.handle_request))
        with pytest.raises(FAILURES) as failure:
            await cipher_of(with_options(dsn, options))
        await serving
    assert server.received, "the client has not come"
    return failure.value, any(TOKEN.encode() + b"\0" in packet for packet in server.received)


@pytest.mark.parametrize("first_plugin", [b"caching_sha2_password", b"mysql_clear_password"], ids=["switch", "at once"])
@pytest.mark.parametrize(("host", "options"), [(ELSEWHERE, ""), (ELSEWHERE, "ssl_mode=DISABLED"), ("127.0.0.1", "")])
async def test_a_clear_text_password_is_not_sent_without_tls(cipher_of, host, options, first_plugin):
    failure, has_token = await log_in(cipher_of, host, options, first_plugin=first_plugin)
    assert not has_token
    assert is_configuration(failure)
    assert "ssl_mode" in str(failure)


async def test_nor_is_it_sent_in_a_dialog(cipher_of):
    _, has_token = await log_in(cipher_of, ELSEWHERE, switch=b"\xfedialog\0\5Password: ")
    assert not has_token


async def test_it_is_sent_whole_with_tls(cipher_of, tmp_path):
    _, has_token = await log_in(cipher_of, ELSEWHERE, tls=Authority(tmp_path).server)
    assert has_token


async def test_it_is_sent_to_a_unix_socket(cipher_of):
    with TemporaryDirectory() as folder:  # the path of a socket must be short
        _, has_token = await log_in(cipher_of, f"{folder}/socket")
    assert has_token


async def test_it_is_sent_to_a_local_proxy_for_which_tls_is_turned_off(cipher_of):
    _, has_token = await log_in(cipher_of, "127.0.0.1", "ssl_mode=DISABLED")
    assert has_token


async def test_a_failed_handshake_does_not_fall_back_to_clear_text(cipher_of):
    without_certificate = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    failure, has_token = await log_in(cipher_of, ELSEWHERE, tls=without_certificate)
    assert not has_token
    assert "ssl_mode=DISABLED" in str(failure)
