"""The socket loop with a service and a connection that the test controls."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from starlette.websockets import WebSocket
from structlog.testing import capture_logs

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.session.machine import ClientSession, ServerSession
from orbit.protocol.worker.frames import VOCABULARY, Capacity, Welcome
from orbit.server.web.sessions.socket import Conversation
from tests.support.wire.worker_client import registration

if TYPE_CHECKING:
    from orbit.protocol.session.machine import Requested
    from orbit.server.web.sessions.service import Push, Reply

ANSWERS = 5
QUEUE_ID = "b" * 32


class Slow:
    """Answers nothing before `release`, and then everything at once."""

    def __init__(self) -> None:
        self.release = asyncio.Event()
        self.waiting = asyncio.Semaphore(0)

    async def greet(self, hello: Any) -> Welcome:
        return _welcome(hello.instance_id, hello.queue_id)

    def line(self, request: Requested) -> str:
        return request.message_id

    async def serve(self, request: Requested, reply: Reply, _: float) -> None:
        self.waiting.release()
        await self.release.wait()
        assert isinstance(request.body, Capacity)
        await reply(_welcome("a" * 32, QUEUE_ID, request.body.sequence))

    async def push_all(self, _: Push) -> None:
        await asyncio.Event().wait()


def _welcome(instance_id: str, queue_id: str, sequence: int | None = None) -> Welcome:
    now = datetime.now(UTC)
    return Welcome(
        instance_id=instance_id,
        queue_id=queue_id,
        revision=1,
        session_until=now,
        server_time=now,
        capacity=0 if sequence is None else 1,
        drain=False,
        sequence=sequence,
    )


async def test_a_client_that_leaves_before_several_answers_is_no_defect() -> None:
    received: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    sent: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    gone = False

    async def send(message: Any) -> None:
        if gone:
            raise OSError
        sent.put_nowait(message)

    def say(frame: bytes) -> None:
        received.put_nowait({"type": "websocket.receive", "text": frame.decode()})

    scope = {"type": "websocket", "headers": [], "subprotocols": [VOCABULARY.subprotocol]}
    socket = WebSocket(scope, received.get, send)
    received.put_nowait({"type": "websocket.connect"})
    await socket.accept()
    await sent.get()
    service, client, limits = Slow(), ClientSession(VOCABULARY), Limits()
    valid: Any = partial(asyncio.sleep, 0)
    conversation = Conversation(socket, ServerSession(VOCABULARY, limits), service, limits, valid)
    with capture_logs() as lines:
        running = asyncio.create_task(conversation.run())
        say(client.hello(registration(QUEUE_ID), new_id()))
        client.receive((await sent.get())["text"].encode())
        for number in range(1, ANSWERS + 1):
            capacity = Capacity(sequence=number, capacity=1, drain=False)
            say(client.request("worker.capacity", capacity, new_id()))
        for _ in range(ANSWERS):
            await service.waiting.acquire()
        gone = True
        service.release.set()
        await running
    assert [(line["event"], line.get("reason")) for line in lines][-1] == ("conversation ended", "disconnected")
