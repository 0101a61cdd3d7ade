"""The loop for one WebSocket connection, for both subprotocols.

The `Vocabulary` of a subprotocol defines its messages, and a `Service` carries them out. The loop has three tasks:

    reader    reads frames, checks them with `ServerSession`, and puts requests into a queue
    answerer  answers the requests in the queue, several at a time, but those of one line in order
    pusher    runs in the service, and sends messages that are not answers

If one of them ends, the connection ends. Frames are written one at a time, without a queue. If the client does not
read, all tasks that want to write must wait. The connection ends with one of these close codes (RFC 6455, section
7.4.1, and the IANA registry):

| code | reason                                                                                 |
| ---- | -------------------------------------------------------------------------------------- |
| 1002 | a frame violated the protocol; an error frame gives the reason                         |
| 1003 | the message was binary                                                                 |
| 1007 | the text was not UTF-8 (sent by uvicorn)                                               |
| 1008 | no hello, a refused hello, a client that sends nothing for too long, a revoked         |
|      | credential, a closed subscription, or a worker whose session was replaced by a newer   |
|      | one (in the last two cases, requests are answered first). A client that does not read  |
|      | cannot get this code; its connection just breaks                                       |
| 1009 | the message was larger than `Limits.frame_bytes` (sent by uvicorn)                     |
| 1011 | an internal error                                                                      |
| 1012 | the node is stopping (sent by uvicorn)                                                 |
| 1013 | the hello could not be answered, because the database was not available; try again     |
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from starlette import websockets

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, log_fields
from orbit.protocol.errors import ApiError, ErrorCode, ProtocolError
from orbit.protocol.events import frames as event_frames
from orbit.protocol.http.permissions import Permission
from orbit.protocol.json.values import new_id
from orbit.protocol.session.machine import Hello, Invalid, Requested, ServerSession
from orbit.protocol.worker import frames as worker_frames
from orbit.runtime.logs import get_logger
from orbit.server.services.access import require
from orbit.server.web.auth import caller_of
from orbit.server.web.errors import refusal, refuse
from orbit.server.web.sessions.consumer import Consumer
from orbit.server.web.sessions.service import Service, SessionOver, not_begun
from orbit.server.web.sessions.worker import Worker

if TYPE_CHECKING:
    from starlette.websockets import WebSocket

    from orbit.protocol.limits import Limits
    from orbit.protocol.session.body import Body
    from orbit.protocol.session.vocabulary import Vocabulary
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

OUTCOME_UNKNOWN: Final = "the outcome is unknown, because the database did not confirm it; send the same content again"
NOT_DONE: Final = "the database is not available; nothing was changed, so send it again"

PATIENCE: Final = 0.25
"""How long a request may wait before it begins, as a share of `Limits.control_s`, which is how long a client waits."""

REASON_MAX: Final = 120
"""The maximum length of the reason in a close frame (RFC 6455, section 5.5). All reasons here are ASCII."""

# Older versions of Starlette have no class of its own for the second.
_GONE: Final = (websockets.WebSocketDisconnect, getattr(websockets, "WebSocketDisconnected", RuntimeError))
"""The client has disconnected. Only the first answer that cannot be sent raises the first of them."""

_log = get_logger(__name__)


class _Ended(Exception):
    """The connection must end. `code` is None if the client has already disconnected."""

    def __init__(self, code: int | None, reason: str = "", error: ErrorCode | None = None) -> None:
        super().__init__(code, reason)
        self.code = code
        self.reason = reason
        self.error = error


async def events_socket(websocket: WebSocket) -> None:
    """Serve `/v1/events`: `pulse.events.v1`."""
    await serve_socket(websocket, event_frames.VOCABULARY, (Permission.EVENTS_CONSUME,), Consumer)


async def workers_socket(websocket: WebSocket) -> None:
    """Serve `/v1/workers`: `pulse.worker.v1`."""
    permissions = Permission.WORKERS_CONNECT, Permission.WORKERS_CONSUME
    await serve_socket(websocket, worker_frames.VOCABULARY, permissions, Worker)


async def serve_socket(
    websocket: WebSocket,
    vocabulary: Vocabulary,
    permissions: Iterable[Permission],
    make_service: Callable[[Platform, Caller], Service],
) -> None:
    """Authenticate, upgrade, and serve the connection until it ends.

    Errors before the upgrade are HTTP responses with the usual error body. Cancelling drops the connection.
    """
    platform: Platform = websocket.app.state.platform
    request_id = new_id()
    try:
        caller = await caller_of(websocket.headers, platform)
        for permission in permissions:
            require(caller, permission)
        if vocabulary.subprotocol not in websocket.scope["subprotocols"]:
            raise ApiError(ErrorCode.UNSUPPORTED_PROTOCOL, f"offer the WebSocket subprotocol {vocabulary.subprotocol}")
    except (ApiError, DatabaseError) as error:
        await websocket.send_denial_response(refuse(refusal(error, request_id), request_id=request_id))
        return
    await websocket.accept(subprotocol=vocabulary.subprotocol)
    session = ServerSession(vocabulary, platform.limits)
    valid = partial(caller_of, websocket.headers, platform)
    with platform.tally.session(vocabulary.subprotocol):
        await Conversation(websocket, session, make_service(platform, caller), platform.limits, valid).run()


class _QueuedRequest(NamedTuple):
    """A request, and the latest time to begin, so that the client gets its answer in time."""

    request: Requested | Invalid
    begin_by: float


class Conversation:
    """One accepted WebSocket from hello to close. `authenticate` raises ApiError if its credential is not valid."""

    def __init__(
        self,
        websocket: WebSocket,
        session: ServerSession,
        service: Service,
        limits: Limits,
        authenticate: Callable[[], Awaitable[Caller]],
    ) -> None:
        self._websocket = websocket
        self._session = session
        self._service = service
        self._limits = limits
        self._authenticate = authenticate
        self._log = _log.bind(subprotocol=session.vocabulary.subprotocol)
        # This queue is never full, because the session does not allow more requests in flight.
        self._requests: asyncio.Queue[_QueuedRequest] = asyncio.Queue(limits.control_in_flight)
        # Set when a newer session has replaced this one, or its subscription was closed.
        self._fenced: asyncio.Future[_Ended] = asyncio.get_running_loop().create_future()
        self._writing = asyncio.Lock()

    async def run(self) -> None:
        """Serve the connection until it ends, and close it. Only raises a cancellation."""
        ended = await self._converse()
        self._log.info("conversation ended", close_code=ended.code, reason=ended.reason)
        try:
            if ended.code is not None:
                if ended.error is not None:
                    await self._write(partial(self._session.fatal, ended.error, ended.reason))
                async with asyncio.timeout(self._limits.control_s):
                    await self._websocket.close(ended.code, ended.reason[:REASON_MAX])
        except (_Ended, TimeoutError, *_GONE):
            self._log.info("client did not accept the close")
        finally:
            self._session.lost()

    async def _converse(self) -> _Ended:
        endings: list[_Ended] = []
        try:
            try:
                async with asyncio.TaskGroup() as group:
                    await self._greet()
                    group.create_task(self._answer_all(group), name="answerer")
                    group.create_task(self._end_when_fenced(), name="fence")
                    group.create_task(self._end_when_revoked(), name="credential")
                    group.create_task(self._push_all(), name="pusher")
                    await self._read_all()
            except* _Ended as several:
                endings.extend(error for error in several.exceptions if isinstance(error, _Ended))
        except ExceptionGroup as failures:
            # These are defects. Refusals and database errors were already answered.
            self._log.error("conversation failed", exc_info=failures)
            return _Ended(1011, "internal error", ErrorCode.INTERNAL)
        return endings[0]

    async def _greet(self) -> None:
        try:
            async with asyncio.timeout(self._limits.handshake_s):
                hello = await self._read()
                if isinstance(hello, Invalid):
                    await self._refuse(hello.message_id, hello.code, hello.message)
                    raise _Ended(1008, "hello refused")
                assert isinstance(hello, Hello), "the session accepts nothing else first"
                await self._welcome(hello)
        except TimeoutError:
            raise _Ended(1008, "no hello in time") from None

    async def _welcome(self, hello: Hello) -> None:
        try:
            body = await self._service.greet(hello.body)
        except (ApiError, DatabaseError) as error:
            refused = _refusal(error)
            await self._refuse(hello.message_id, refused.code, refused.message)
            raise _Ended(1013 if refused.code is ErrorCode.UNAVAILABLE else 1008, "hello refused") from None
        session_id = new_id()
        self._log = self._log.bind(session_id=session_id)
        await self._write(partial(self._session.welcome, session_id, hello.message_id, body))
        self._log.info("conversation began")

    async def _read_all(self) -> None:
        while True:
            try:
                async with asyncio.timeout(self._limits.read_idle_s):
                    request = await self._read()
            except TimeoutError:
                raise _Ended(1008, "idle") from None
            assert not isinstance(request, Hello), "the session accepts only one hello"
            patience_s = PATIENCE * self._limits.control_s
            self._requests.put_nowait(_QueuedRequest(request, asyncio.get_running_loop().time() + patience_s))

    async def _read(self) -> Hello | Requested | Invalid:
        message = await self._websocket.receive()
        if message["type"] == "websocket.disconnect":
            raise _Ended(None, "disconnected")
        text = message.get("text")
        if text is None:
            raise _Ended(1003, "binary message")
        try:
            return self._session.receive(text.encode())
        except ProtocolError as error:
            raise _Ended(1002, str(error), ErrorCode.INVALID_ARGUMENT) from None

    async def _answer_all(self, group: asyncio.TaskGroup) -> None:
        """Begin each request when it arrives, so that they can be committed together. Those of one line wait."""
        last: dict[Hashable, asyncio.Task[None]] = {}
        while True:
            waiting = await self._requests.get()
            line = None if isinstance(waiting.request, Invalid) else self._service.line(waiting.request)
            task = group.create_task(self._answer_after(last.get(line), waiting), name="answer")
            if line is not None:
                last[line] = task
                task.add_done_callback(partial(_forget, last, line))

    async def _answer_after(self, before: asyncio.Task[None] | None, waiting: _QueuedRequest) -> None:
        if before is not None:
            await asyncio.wait({before})
        await self._answer(waiting.request, waiting.begin_by)
        self._requests.task_done()

    async def _end_when_fenced(self) -> None:
        """End a session that cannot go on, after all its requests were answered.

        These answers are important, because a command that was in progress may have been carried out.
        """
        ended = await self._fenced
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.control_s):
                await self._requests.join()
        raise ended

    async def _end_when_revoked(self) -> None:
        """End the session soon after its credential was revoked."""
        period_s = self._limits.credential_check_s
        while True:
            # All sessions of a node check at the same time, so that few queries are enough for all of them.
            await asyncio.sleep(period_s - asyncio.get_running_loop().time() % period_s)
            try:
                await self._authenticate()
            except ApiError as error:
                raise _Ended(1008, "the credential was revoked", error.code) from None
            except DatabaseError:
                continue  # others report that the database is not available

    async def _answer(self, request: Requested | Invalid, begin_by: float) -> None:
        if isinstance(request, Invalid):
            await self._refuse(request.message_id, request.code, request.message)
            return
        try:
            if asyncio.get_running_loop().time() >= begin_by:
                raise not_begun()
            await self._service.serve(request, partial(self._reply, request.message_id), begin_by)
        except (ApiError, DatabaseError) as error:
            self._note_fence(error)
            refused = _refusal(error)
            await self._refuse(request.message_id, refused.code, refused.message)

    async def _push_all(self) -> None:
        try:
            await self._service.push_all(self._push)
        except ApiError as error:
            if not self._note_fence(error):
                raise

    def _note_fence(self, error: Exception) -> bool:
        """Record and return whether an error means that the session cannot go on."""
        if not isinstance(error, ApiError):
            return False
        if error.code is not ErrorCode.SESSION_FENCED and not isinstance(error, SessionOver):
            return False
        if not self._fenced.done():
            self._fenced.set_result(_Ended(1008, error.message, error.code))
        return True

    async def _reply(self, message_id: str, body: Body) -> None:
        await self._write(partial(self._session.reply, message_id, body))

    async def _refuse(self, message_id: str, code: ErrorCode, message: str) -> None:
        await self._write(partial(self._session.refuse, message_id, code, message))

    async def _push(self, name: str, body: Body) -> None:
        await self._write(partial(self._session.push, name, body, new_id()))

    async def _write(self, make: Callable[[], bytes]) -> None:
        """Create a frame and write it, without other frames in between, so that the order is that of the session."""
        async with self._writing:
            text = make().decode()
            try:
                async with asyncio.timeout(self._limits.control_s):
                    await self._websocket.send({"type": "websocket.send", "text": text})
            except TimeoutError:
                raise _Ended(1008, "the peer does not read") from None
            except _GONE:
                raise _Ended(None, "disconnected") from None


def _forget(last: dict[Hashable, asyncio.Task[None]], line: Hashable, task: asyncio.Task[None]) -> None:
    if last.get(line) is task:
        del last[line]


def _refusal(error: ApiError | DatabaseError) -> ApiError:
    """Convert an exception into an error for the client, which must repeat a request with an unknown outcome."""
    if isinstance(error, ApiError):
        return error
    _log.warning("request failed", **log_fields(error))
    unknown = isinstance(error, CommitUnconfirmed)
    if unknown or error.kind.is_transient:
        return ApiError(ErrorCode.UNAVAILABLE, OUTCOME_UNKNOWN if unknown else NOT_DONE)
    return ApiError(ErrorCode.INTERNAL, "an internal error; the server's log has more")
