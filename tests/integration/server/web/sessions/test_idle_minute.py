"""With the usual limits, each end gives up a link that is silent for the protocol's minute."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.protocol.limits import Limits
from orbit.runtime import lease_clock
from orbit.sdk import WorkerDisconnected
from tests.support.sdk.working import at_work, ended
from tests.support.timeouts import time_out
from tests.support.wire.worker_client import WorkerClient, registration

if TYPE_CHECKING:
    import pytest

    from tests.support.platform.nodes import Api, Node


async def test_a_node_gives_up_a_silent_worker_but_not_its_work(
    api: Api, node: Node, credentials: dict[str, Any]
) -> None:
    await api.submit()
    hello = registration(api.queue_id)

    async with WorkerClient.open(node.base_url, credentials["token"], hello, capacity=1) as worker:
        held = (await worker.assignment()).attempt
        await time_out(60)
        assert (await worker.closed(), worker.connection.close_reason) == (1008, "idle")
    async with WorkerClient.open(node.base_url, credentials["token"], hello) as worker:
        assert (await worker.resume(held)).active


async def test_the_sdk_gives_up_a_silent_platform(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Limits().read_idle_s == 60
    async with at_work() as (_, connection):
        now = lease_clock.now
        monkeypatch.setattr(lease_clock, "now", lambda: now() + 60)
        assert str(await ended(connection, WorkerDisconnected)) == "nothing was received for too long"
