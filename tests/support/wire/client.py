"""A minimal client for both subprotocols: the protocol's client session over a WebSocket.

All its own frames, and all frames from the platform, are checked against the published schema.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed
from websockets.typing import Subprotocol

from orbit.network.connect import connect as connect_tcp
from orbit.protocol.json.values import new_id
from orbit.protocol.session.machine import ClientSession, Ended, Push, RefusedRequest, Reply, Welcomed
from tests.support.contract.published import check_frame

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.protocol.session.vocabulary import Vocabulary

DEADLINE_S = 20.0


class Refusal(Exception):
    """The server refused a request or the hello. `code` is the public error code."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message


class Closed(Exception):
    """The connection ended before the expected message arrived."""


@asynccontextmanager
async def upgraded(base_url: str, path: str, token: str, subprotocol: str) -> AsyncIterator[ClientConnection]:
    """An upgraded connection on which nothing was sent yet."""
    address = urlsplit(base_url)
    async with connect(
        base_url.replace("http://", "ws://") + path,
        sock=await connect_tcp(address.hostname, address.port),  # so that no proxy of the environment is used
        subprotocols=[Subprotocol(subprotocol)],
        additional_headers={"Authorization": f"Bearer {token}"},
        compression=None,
        ping_interval=None,
        close_timeout=2,
    ) as connection:
        yield connection


class WireClient:
    """One connection. Requests wait for their answers; pushes go to `pushed`."""

    vocabulary: Vocabulary

    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection
        self.session = ClientSession(self.vocabulary)
        self.answers: list[str] = []
        """Ids of requests in the order in which they were answered."""
        self.ended: Ended | None = None
        """The server's final error, if it sent one."""
        self._waiting: dict[str, asyncio.Future[Any]] = {}
        self._sequence = 0
        self._reading: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        """Receive what the server sends, until the context ends."""
        self._reading = asyncio.create_task(self._read(), name="wire-client")
        try:
            yield
        finally:
            self._reading.cancel()
            with suppress(asyncio.CancelledError):
                await self._reading

    def pushed(self, push: Push) -> None:
        """Receive a push."""
        raise NotImplementedError

    async def hello(self, body: Any) -> Any:
        """Send a hello and return the welcome's body. Raises Refusal, Closed."""
        message_id = new_id()
        return await self._said(message_id, self.session.hello(body, message_id))

    async def request(self, name: str, body: Any, message_id: str | None = None) -> Any:
        """Send a request and return its answer's body. Raises Refusal, Closed."""
        message_id = message_id or new_id()
        return await self._said(message_id, self.session.request(name, body, message_id))

    async def taken(self, queue: asyncio.Queue[Any]) -> Any:
        """Return the next push from this queue. Raises Closed, TimeoutError."""
        assert self._reading is not None
        getting = asyncio.ensure_future(queue.get())
        try:
            async with asyncio.timeout(DEADLINE_S):
                await asyncio.wait((getting, self._reading), return_when=asyncio.FIRST_COMPLETED)
            if not getting.done():
                raise Closed
            return getting.result()
        finally:
            getting.cancel()

    async def closed(self) -> int | None:
        """Wait until the server has ended the connection. Return its close code."""
        assert self._reading is not None
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.wait((self._reading,))
        return self.connection.close_code

    async def _said(self, message_id: str, data: bytes) -> Any:
        check_frame(self.vocabulary.subprotocol, "client", data)
        return await self._ask(message_id, data)

    async def _ask(self, message_id: str, data: bytes) -> Any:
        answer = self._waiting[message_id] = asyncio.get_running_loop().create_future()
        try:
            await self.connection.send(data.decode())
        except ConnectionClosed:
            raise Closed from None
        async with asyncio.timeout(DEADLINE_S):
            return await answer

    async def _read(self) -> None:
        try:
            async for text in self.connection:
                assert isinstance(text, str)
                check_frame(self.vocabulary.subprotocol, "server", text)
                self._take(self.session.receive(text.encode()))
        except ConnectionClosed:
            pass
        finally:
            for answer in self._waiting.values():
                if not answer.done():
                    answer.set_exception(Closed())

    def _take(self, event: Welcomed | Reply | RefusedRequest | Push | Ended) -> None:
        match event:
            case Push() as push:
                self.pushed(push)
            case Welcomed(body):
                (answer,) = self._waiting.values()
                self._waiting.clear()
                answer.set_result(body)
            case Reply(message_id, _, body):
                self.answers.append(message_id)
                self._waiting.pop(message_id).set_result(body)
            case RefusedRequest(message_id, _, code, message):
                self.answers.append(message_id)
                self._waiting.pop(message_id).set_exception(Refusal(code, message))
            case Ended(code, message) as ended:
                self.ended = ended
                for answer in self._waiting.values():
                    answer.set_exception(Refusal(code, message))
                self._waiting.clear()
