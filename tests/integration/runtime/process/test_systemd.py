"""Services tell systemd that they are ready only when they are, and that they stop."""

from __future__ import annotations

import asyncio
import signal
import socket
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.platform.nodes import NodeProcess
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables, subscribe

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket of systemd."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as end:
        end.bind(str(tmp_path / "notify"))
        end.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        yield end


async def heard(end: socket.socket) -> str:
    """The next message."""
    async with asyncio.timeout(30):
        return (await asyncio.get_running_loop().sock_recv(end, 100)).decode()


@pytest.mark.long
async def test_a_node(manager: socket.socket, platform_dsn: DSN) -> None:
    async with NodeProcess(platform_dsn) as node:
        assert await heard(manager) == "READY=1"
        assert await node.stop() == 0
        assert await heard(manager) == "STOPPING=1"


async def test_a_receiver(
    manager: socket.socket,
    tmp_path: Path,
    node: Node,
    credentials: dict[str, Any],
    receiver: ReceiverDatabase,
    api: Api,
) -> None:
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    given = {"ORBIT_SUBSCRIPTION_ID": await subscribe(api), "NOTIFY_SOCKET": str(tmp_path / "notify")}
    async with ReceiverProcess("consume", variables=variables | given) as process:
        assert await heard(manager) == "READY=1"
        await process.logged(message("consuming"))
        process.send(signal.SIGTERM)
        assert await heard(manager) == "STOPPING=1"
        assert await process.ended() == (0, "")
