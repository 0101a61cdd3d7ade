"""Certificates of clients: for MySQL accounts that require one, and for a proxy in front of Orbit that asks for one."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives import serialization

from orbit.mysql.connection.blocking import connect as connect_blocking
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.protocol.json.values import Secret
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sdk import ClientCertificate, Credentials, InvalidConfiguration, OrbitClient, TransportError
from orbit.sdk.http import access
from tests.support.database.local import local_server
from tests.support.wire.tls import Authority, tls_front

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from orbit.mysql.transaction import Transaction
    from tests.support.platform.nodes import Node


async def _user(dsn: DSN) -> str:
    """Connect, and return who the server says that this is."""

    async def work(transaction: Transaction) -> str:
        row = await transaction.fetch_one(Statement("SELECT CURRENT_USER()"), {})
        assert row is not None
        return str(row[0])

    lane = Lane(dsn)
    try:
        return await lane.read(work, budget_s=20)
    finally:
        await lane.close()


@pytest.fixture
def plain(authority: Authority) -> Iterator[str]:
    """The DSN of an account that requires a certificate, without one."""
    # As a process of this machine, because the server must read the files.
    with local_server() as server:
        with admin_cursor(server.admin) as cursor:
            cursor.execute("SELECT @@datadir")
            ((folder,),) = cursor.fetchall()
            for setting, file in (
                ("ca", authority.certificate),
                ("cert", authority.certificate),
                ("key", authority.key),
            ):
                shutil.copy(file, Path(folder) / f"test-{setting}.pem")
                cursor.execute(f"SET GLOBAL ssl_{setting} = 'test-{setting}.pem'")
            cursor.execute("ALTER INSTANCE RELOAD TLS")
            cursor.execute("CREATE USER shown IDENTIFIED BY 'secret' REQUIRE X509")
        yield f"mysql://shown:secret@localhost:{server.admin.hosts[0][1]}/?ssl_ca={authority.certificate}"


@pytest.mark.long
async def test_mysql_gets_the_certificate_that_an_account_requires(plain: str, authority: Authority) -> None:
    certificate, key = authority.issue("receiver")
    dsn = DSN.parse(f"{plain}&ssl_cert={certificate}&ssl_key={key}", require_database=False)

    assert await _user(dsn) == "shown@%"
    assert DSN.parse(dsn.render(), require_database=False) == dsn
    await asyncio.to_thread(lambda: connect_blocking(dsn, autocommit=True, row_lock_s=1, metadata_lock_s=1).close())

    with pytest.raises(NotCommitted) as refused:
        await _user(DSN.parse(plain, require_database=False))
    assert refused.value.errno == 1045
    assert "or the account requires ssl_cert" in str(refused.value.reason)
    key.chmod(0o644)
    with pytest.raises(NotCommitted) as refused:
        await _user(dsn)
    assert refused.value.kind is Kind.CONFIGURATION
    assert str(refused.value.reason).startswith(f"ssl_key: {key}: is accessible to others than its owner")


@pytest.fixture
def authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    """An authority that clients trust, and whose proxies only accept clients with its certificates."""
    authority = Authority(tmp_path)
    authority.ask_clients()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate))
    return authority


@asynccontextmanager
async def _behind(node: Node, authority: Authority) -> AsyncIterator[Callable[..., OrbitClient]]:
    """Run a proxy with mutual TLS. Yields a function that makes clients from environment variables."""
    async with tls_front(int(node.base_url.rpartition(":")[2]), authority) as url:

        def client(credentials: dict[str, Any], **variables: str) -> OrbitClient:
            given = {"ORBIT_URL": url, "ORBIT_TOKEN": credentials["token"], "ORBIT_QUEUE_ID": credentials["queue_id"]}
            return OrbitClient.from_environment(given | variables)

        yield client


async def test_orbit_behind_a_proxy_with_mutual_tls(
    node: Node, credentials: dict[str, Any], authority: Authority
) -> None:
    certificate, key = authority.issue("receiver")
    own = {"ORBIT_CLIENT_CERT_FILE": str(certificate), "ORBIT_CLIENT_KEY_FILE": str(key)}
    async with _behind(node, authority) as make:
        async with make(credentials, **own) as client:
            assert len((await client.list_queues()).queues) == 1
            await (await client.open_channel("/v1/events", "pulse.events.v1")).close()
        async with make(credentials) as client:
            with pytest.raises(TransportError):
                await client.list_queues()
            with pytest.raises(TransportError):
                await client.open_channel("/v1/events", "pulse.events.v1")


async def test_a_certificate_that_is_replaced_is_used_without_a_restart(
    node: Node, credentials: dict[str, Any], authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access, "LOOK_S", 0.0)
    (tmp_path / "other").mkdir()
    link = tmp_path / "current"
    link.symlink_to("other")
    for name, by in (("other", Authority(tmp_path / "other")), ("right", authority)):
        for file, suffix in zip(by.issue(f"by-{name}"), ("crt", "key"), strict=True):
            (tmp_path / name).mkdir(exist_ok=True)
            file.rename(tmp_path / name / f"tls.{suffix}")
    own = {"ORBIT_CLIENT_CERT_FILE": f"{link}/tls.crt", "ORBIT_CLIENT_KEY_FILE": f"{link}/tls.key"}
    async with _behind(node, authority) as make, make(credentials, **own) as client:
        with pytest.raises(TransportError):
            await client.list_queues()
        # As Kubernetes does it.
        (tmp_path / "next").symlink_to("right")
        (tmp_path / "next").replace(link)
        assert len((await client.list_queues()).queues) == 1
        # Half of a change is ignored.
        (tmp_path / "right" / "tls.key").write_text("")
        assert len((await client.list_queues()).queues) == 1
        await (await client.open_channel("/v1/events", "pulse.events.v1")).close()


def test_files_that_cannot_be_used_are_named(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("one")
    _, other = authority.issue("two")
    empty = tmp_path / "empty.pem"
    empty.touch(0o600)
    locked = tmp_path / "locked.key"
    locked.touch(0o600)
    locked.write_bytes(
        serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"passphrase"),
        )
    )
    missing = tmp_path / "missing.pem"
    for files, message in (
        ((certificate, other), f"key: {other}: does not belong to the certificate in certificate"),
        ((certificate, empty), f"key: {empty}: has no private key in PEM format"),
        ((certificate, locked), f"key: {locked}: is protected by a passphrase; remove it"),
        ((certificate, missing), f"key: {missing}: cannot be read (No such file or directory)"),
        ((empty, key), f"certificate: {empty}: has no certificate in PEM format"),
        ((missing, key), f"certificate: {missing}: No such file or directory"),
    ):
        own = ClientCertificate(str(files[0]), str(files[1]))
        credentials = Credentials(queue_id="a" * 32, token=Secret.new(), certificate=own)
        with pytest.raises(InvalidConfiguration) as refused:
            OrbitClient("https://orbit.test", credentials)
        assert str(refused.value) == message
    with pytest.raises(InvalidConfiguration, match="ORBIT_CLIENT_KEY_FILE: is not set, but"):
        Credentials.from_environment({"ORBIT_CLIENT_CERT_FILE": str(certificate)})
