"""A socket whose descriptor uvloop has closed cannot close it again, when it may belong to something else."""

import asyncio
import socket

import pytest

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.runtime.monitor import Address, answering
from orbit.sdk.session.channel import Channel
from tests.support.old_uvloop import descriptor_after_cancelling

pytestmark = pytest.mark.lowest


async def dial():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"ws://127.0.0.1:{listener.getsockname()[1]}/"
        await Channel.dial(url, Secret("unused"), "unused", limits=Limits(), tls=None)


async def accept():
    async with answering(Address("127.0.0.1", 0), None) as address:
        with socket.create_connection(address):
            await asyncio.Event().wait()


@pytest.mark.parametrize("work", [dial, accept])
def test_a_cancelled_handover_keeps_no_descriptor(work):
    assert descriptor_after_cancelling(work) == -1
