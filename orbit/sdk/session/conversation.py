"""Send requests and receive their answers on one channel, for any subprotocol."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, Never

from orbit.protocol.errors import ErrorCode, InvalidValue, ProtocolError
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.session.body import Body
from orbit.protocol.session.machine import ClientSession, Ended, Push, RefusedRequest, Welcomed
from orbit.protocol.session.phases import Phase
from orbit.protocol.session.vocabulary import Vocabulary
from orbit.sdk.errors import (
    Disconnected,
    DuplicateMessage,
    InvalidRequest,
    NoAnswer,
    NotSent,
    OrbitError,
    ProtocolMismatch,
    SessionRefused,
)
from orbit.sdk.session.channel import Channel

PROTOCOL_ERROR: Final = 1002
"""RFC 6455 section 7.4.1."""

MESSAGES_AT_ONCE: Final = 64
"""After so many messages that arrived together, other tasks may run."""


class Conversation:
    """A `ClientSession` on a `Channel`. `read()` must run while the conversation is used."""

    def __init__(
        self,
        channel: Channel,
        vocabulary: Vocabulary,
        limits: Limits,
        on_push: Callable[[Push], None],
        *,
        pushes_at_once: int = MESSAGES_AT_ONCE,
    ) -> None:
        """The reader calls `on_push` for every push, before it reads the next message.

        If `on_push` raises an OrbitError, the conversation ends. It must not raise anything else. Other tasks may run
        after `pushes_at_once` pushes that arrived together, for example to make room for more.
        """
        self._channel = channel
        self._pushes_at_once = pushes_at_once
        self._limits = limits
        self._on_push = on_push
        self._session = ClientSession(vocabulary, limits)
        # One for each request that is waiting to be sent or for its answer. `control_in_flight` limits their number.
        self._answers: dict[str, asyncio.Future[Any]] = {}
        self._sending = asyncio.Lock()
        self._hello_id = new_id()
        self._over: OrbitError | None = None

    @property
    def over(self) -> OrbitError | None:
        """Why the conversation has ended, or None."""
        return self._over

    async def hello(self, body: Body) -> Any:
        """Send the hello and return the body of the welcome. Raises the errors of `request`, and ProtocolMismatch."""
        return await self._exchange(lambda: self._session.hello(body, self._hello_id), self._hello_id)

    async def request(self, name: str, body: Body, message_id: str | None = None) -> Any:
        """Send a request and return the body of its answer, within `limits.control_s` in total.

        Without `message_id`, a new one is used. Raises SessionRefused if the request is refused.

        Raises InvalidRequest, DuplicateMessage (the same id is already in flight) or NotSent (too many requests are in
        flight, or its turn did not come in time) if it was not sent. The conversation continues then.

        Raises Disconnected if the connection ends first, and NoAnswer if there is no answer in time. The outcome of the
        request is then unknown. NoAnswer also ends the conversation, because a late answer could not be assigned.

        If it is cancelled before it was sent, nothing happens. After that, a cancellation has the same effect as
        NoAnswer.
        """
        message_id = message_id or new_id()
        if self._over is not None:
            raise self._over
        if message_id in self._answers:
            raise DuplicateMessage(message_id)
        if len(self._answers) >= self._limits.control_in_flight:
            raise NotSent(f"{len(self._answers)} requests are in flight")
        return await self._exchange(lambda: self._session.request(name, body, message_id), message_id)

    async def read(self) -> Never:
        """Read messages until the conversation has ended, then raise the reason. Cancelling this ends it too."""
        reason: OrbitError = Disconnected("the conversation was stopped")
        taken = pushes = 0
        try:
            while True:
                data = await self._channel.receive()
                if self._over is not None:
                    raise self._over
                phase = self._session.phase
                try:
                    pushes += self._take(data)
                    taken += 1
                except ProtocolError as error:
                    reason = _broken(phase, error)
                    self.end(reason)
                    await self._channel.close(PROTOCOL_ERROR)
                    raise reason from None
                # Several messages may have arrived at once. Read all of them before the tasks that wait for them run.
                # Then the requests that follow are also sent together, and Orbit can commit them together.
                if taken >= MESSAGES_AT_ONCE or pushes >= self._pushes_at_once:
                    taken = pushes = 0
                    await asyncio.sleep(0)
        except OrbitError as error:
            reason = error
            raise
        finally:
            self.end(reason)

    def end(self, reason: OrbitError) -> None:
        """End the conversation. Requests in flight fail with `reason`. Only the first reason counts."""
        self._session.lost()
        if self._over is not None:
            return
        self._over = reason
        for answer in self._answers.values():
            if not answer.done():
                answer.set_exception(reason)

    async def close(self) -> None:
        """Close the connection, within a limited time. Requests in flight fail. Safe to repeat."""
        self.end(Disconnected("closed by this side"))
        await self._channel.close()

    def _take(self, data: bytes) -> bool:
        """Handle one message. Return whether it was a push."""
        greeting = self._session.phase is Phase.GREETING
        event = self._session.receive(data)
        if isinstance(event, Push):
            self._on_push(event)
            return True
        if isinstance(event, Ended):
            if event.code == ErrorCode.INVALID_ARGUMENT and not greeting:
                # Like `_broken`, but Orbit has noticed it.
                raise Disconnected("a message violates the protocol, the platform says", PROTOCOL_ERROR)
            raise SessionRefused(event.code)
        message_id = self._hello_id if isinstance(event, Welcomed) else event.message_id
        answer = self._answers.get(message_id)
        if answer is None or answer.done():
            return False  # the task that waited for it was cancelled
        if isinstance(event, RefusedRequest):
            answer.set_exception(SessionRefused(event.code))
        else:
            answer.set_result(event.body)
        return False

    async def _exchange(self, make: Callable[[], bytes], message_id: str) -> Any:
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        answer.add_done_callback(_seen)
        self._answers[message_id] = answer
        failure: OrbitError
        sent = False
        try:
            async with asyncio.timeout(self._limits.control_s):
                async with self._sending:
                    if not answer.done():  # the conversation may have ended in the meantime
                        sent = True
                        await self._channel.send(make())
                return await answer
        except InvalidValue as error:
            failure = InvalidRequest(str(error))
        except TimeoutError:
            failure = NoAnswer("no answer in time") if sent else self._over or NotSent("its turn did not come in time")
            if sent:
                self._cut("a request had no answer in time")
        except asyncio.CancelledError:
            if sent:
                self._cut("a request was cancelled after it was sent")
            raise
        finally:
            del self._answers[message_id]
        raise failure

    def _cut(self, reason: str) -> None:
        self.end(Disconnected(reason))
        self._channel.abort()


def _seen(answer: asyncio.Future[Any]) -> None:
    # If sending fails after the end of the connection was stored as the answer, nobody awaits the answer.
    if not answer.cancelled():
        answer.exception()


def _broken(phase: Phase, error: ProtocolError) -> OrbitError:
    # A server that has sent a welcome supports the subprotocol. Later violations are a defect or a lost frame.
    if phase is Phase.GREETING:
        return ProtocolMismatch(str(error))
    return Disconnected(f"a message violates the protocol: {error}", PROTOCOL_ERROR)
