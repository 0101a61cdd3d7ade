"""The client's and the server's session for one connection, without I/O: they read frames and create frames.

`phases.TRANSITIONS` lists everything that is allowed. A session checks:

- the direction and the session id of each frame,
- that each reply answers a request in flight, that no message id is in flight twice, and that at most
  `Limits.control_in_flight` requests are in flight,
- that capacity sequences start at 1 and never decrease, and that nothing is pushed before the first confirmed capacity.

The dataclasses in the `Vocabulary` check the bodies, so a subprotocol is only data. Other parts are responsible for
leases, receipts and drain (the database), timers and queues (the channel), and reconnecting (the supervisor). Each
session is for one connection.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.json.values import new_id, parse_id
from orbit.protocol.limits import Limits
from orbit.protocol.session.body import Body
from orbit.protocol.session.ending import (
    CannotSend,
    DuplicateRequest,
    NotOpen,
    Pending,
    SessionBusy,
    SessionEnd,
    UnexpectedFrame,
)
from orbit.protocol.session.frame import ACK, ERROR, MESSAGE_LENGTH_MAX, Direction, Frame, WireError, decode, encode
from orbit.protocol.session.phases import Kind, Phase
from orbit.protocol.session.vocabulary import Either, Request, Vocabulary

_SEQUENCE: Final = "body.sequence"


@dataclass(frozen=True, slots=True)
class Welcomed:
    """The server accepted the hello. The client may now send requests."""

    body: Any


@dataclass(frozen=True, slots=True)
class Reply:
    """The answer to the request `message_id` of type `type`."""

    message_id: str
    type: str
    body: Any


@dataclass(frozen=True, slots=True)
class RefusedRequest:
    """The request `message_id` of type `type` was refused."""

    message_id: str
    type: str
    code: str
    message: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Push:
    """A message from the server that is not an answer."""

    message_id: str
    type: str
    body: Any


@dataclass(frozen=True, slots=True)
class Ended:
    """The server refused the hello or ended the session. The phase is now CLOSED."""

    code: str
    message: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Hello:
    """A client's hello. Answer with `welcome` or `refuse`."""

    message_id: str
    body: Any


@dataclass(frozen=True, slots=True)
class Requested:
    """A client's request. Answer with `reply` or `refuse`."""

    message_id: str
    type: str
    body: Any


@dataclass(frozen=True, slots=True)
class Invalid:
    """A hello or request with an invalid body. Answer with `refuse(message_id, code, message)`."""

    message_id: str
    type: str
    code: ErrorCode
    message: str


class ClientSession(SessionEnd):
    """The client's session. It ignores unknown members in frames from the server, because the server may be newer."""

    def hello(self, body: Body, message_id: str) -> bytes:
        """Return the frame with the hello. Raise NotOpen if it was already sent."""
        self._require(Kind.HELLO)
        if self._pending:
            raise NotOpen("hello was already sent")
        data = self._send(self.vocabulary.hello, self.vocabulary.greeting, body, message_id)
        self._greeted_with = body
        return data

    def request(self, name: str, body: Body, message_id: str) -> bytes:
        """Return the frame of a request. The request is then in flight.

        Raise NotOpen, SessionBusy or DuplicateRequest, or InvalidValue for an invalid body or capacity sequence. After
        an exception, the requests in flight are the same as before.
        """
        self._require(Kind.REQUEST)
        exchange = self.vocabulary.requests.get(name)
        if exchange is None:
            raise InvalidValue("type", "is not a request of this subprotocol")
        if message_id in self._pending:
            raise DuplicateRequest(f"request {message_id} is in flight")
        if len(self._pending) >= self.limits.control_in_flight:
            raise SessionBusy(f"{len(self._pending)} requests are in flight")
        if name == self.vocabulary.capacity and (fault := self._sequence_fault(body)):
            raise InvalidValue(_SEQUENCE, fault[1])
        return self._send(name, exchange, body, message_id)

    def receive(self, data: bytes) -> Welcomed | Reply | RefusedRequest | Push | Ended:
        """Read one text message. Raise InvalidJSON, InvalidValue or UnexpectedFrame if it violates the protocol.

        An exception does not change the session. The caller then closes the connection and calls `lost`.
        """
        frame = decode(data, direction=Direction.SERVER, lenient=True, limits=self.limits)
        if frame.type == ERROR:
            return self._take_error(frame)
        if frame.type in (ACK, self.vocabulary.welcome):
            return self._take_answer(frame)
        pushed = self.vocabulary.pushes.get(frame.type)
        if pushed is None:
            raise UnexpectedFrame("type is not allowed from a server")
        self._expect(Kind.PUSH)
        self._check_session(frame)
        if frame.reply_to is not None:
            raise UnexpectedFrame("a push must not have reply_to")
        body = pushed.body.parse(frame.body, lenient=True)
        pushed.check(self._greeted_with, body)
        return Push(frame.message_id, frame.type, body)

    def _send(self, name: str, exchange: Request, body: Body, message_id: str) -> bytes:
        wire = body.to_body()
        exchange.body.parse(wire)
        frame = Frame(type=name, message_id=parse_id(message_id, "message_id"), session_id=self.session_id, body=wire)
        data = encode(frame, limits=self.limits)
        self._pending[message_id] = Pending(name, exchange, body)
        return data

    def _take_answer(self, frame: Frame) -> Welcomed | Reply:
        answered, pending = self._answered(frame)
        kind = self._answer_kind(pending)
        if (kind is Kind.WELCOME) != (frame.type == self.vocabulary.welcome):
            raise UnexpectedFrame("type is not an answer to the request")
        self._expect(kind)
        if kind is not Kind.WELCOME:
            self._check_session(frame)
        elif frame.session_id is None:
            raise InvalidValue("session_id", "is required")
        body = pending.exchange.reply.parse(frame.body, lenient=True)
        pending.exchange.check(pending.body, body)
        self._settled(answered, refused=False)
        self._advance(kind)
        if kind is Kind.WELCOME:
            self.session_id = frame.session_id
            return Welcomed(body)
        return Reply(answered, pending.type, body)

    def _take_error(self, frame: Frame) -> RefusedRequest | Ended:
        assert frame.error is not None, "decode sets it for this type"
        if self.phase is Phase.GREETING and frame.session_id is not None:
            raise UnexpectedFrame("session_id is not allowed before the welcome")
        if self.phase is not Phase.GREETING:
            self._check_session(frame)
        if frame.reply_to is None:
            self._expect(Kind.FATAL)
            self._advance(Kind.FATAL)
            return Ended(frame.error.code, frame.error.message)
        answered, pending = self._answered(frame)
        kind = self._refusal_kind(pending)
        self._expect(kind)
        self._settled(answered, refused=True)
        self._advance(kind)
        if kind is Kind.FATAL:
            return Ended(frame.error.code, frame.error.message)
        return RefusedRequest(answered, pending.type, frame.error.code, frame.error.message)

    def _answered(self, frame: Frame) -> tuple[str, Pending]:
        pending = self._pending.get(frame.reply_to) if frame.reply_to is not None else None
        if frame.reply_to is None or pending is None:
            raise UnexpectedFrame("reply_to is not the id of a request in flight")
        return frame.reply_to, pending


class ServerSession(SessionEnd):
    """The server's session. It refuses unknown members."""

    def __init__(
        self, vocabulary: Vocabulary, limits: Limits | None = None, *, make_id: Callable[[], str] = new_id
    ) -> None:
        super().__init__(vocabulary, limits)
        self._make_id = make_id

    def receive(self, data: bytes) -> Hello | Requested | Invalid:
        """Read one text message. The caller must answer each returned value exactly once.

        Raise InvalidJSON, InvalidValue or UnexpectedFrame if the envelope is invalid or the frame is not allowed now.
        This does not change the session. The caller then sends `fatal` and closes the connection. An invalid body
        raises nothing: it is returned as Invalid, and only this request is refused.
        """
        frame = decode(data, direction=Direction.CLIENT, lenient=False, limits=self.limits)
        exchange = self._expected(frame)
        body: Any = None
        fault: tuple[ErrorCode, str] | None = None
        try:
            body = exchange.body.parse(frame.body)
        except InvalidValue as error:
            fault = ErrorCode.INVALID_ARGUMENT, str(error)
        if frame.type == self.vocabulary.capacity and fault is None and (conflict := self._sequence_fault(body)):
            fault = conflict[0], f"{_SEQUENCE}: {conflict[1]}"
        self._pending[frame.message_id] = Pending(frame.type, exchange, None if fault else body)
        if fault:
            return Invalid(frame.message_id, frame.type, *fault)
        if frame.type == self.vocabulary.hello:
            self._greeted_with = body
            return Hello(frame.message_id, body)
        return Requested(frame.message_id, frame.type, body)

    def _expected(self, frame: Frame) -> Request:
        """Return the kind of request in the client's frame, after checking that it is allowed now."""
        if frame.type == self.vocabulary.hello:
            self._expect(Kind.HELLO)
            if frame.session_id is not None:
                raise UnexpectedFrame("a hello must not have session_id")
            if self._pending:
                raise UnexpectedFrame("hello was already sent")
            return self.vocabulary.greeting
        exchange = self.vocabulary.requests.get(frame.type)
        if exchange is None:
            raise UnexpectedFrame("type is not allowed from a client")
        self._expect(Kind.REQUEST)
        self._check_session(frame)
        if frame.message_id in self._pending:
            raise UnexpectedFrame("message_id is already in flight")
        if len(self._pending) >= self.limits.control_in_flight:
            raise UnexpectedFrame("too many requests in flight")
        return exchange

    def welcome(self, session_id: str, message_id: str, body: Body) -> bytes:
        """Return the answer to the hello `message_id`. The session now has the id `session_id`."""
        self._require(Kind.WELCOME)
        data = self._answer(self.vocabulary.welcome, parse_id(session_id, "session_id"), message_id, body)
        self.session_id = session_id
        return data

    def reply(self, message_id: str, body: Body) -> bytes:
        """Return the answer to the request `message_id`. After the first answer to a capacity, pushes are allowed."""
        self._require(Kind.ACK)
        return self._answer(ACK, self.session_id, message_id, body)

    def refuse(self, message_id: str, code: ErrorCode, message: str) -> bytes:
        """Return the refusal of the request `message_id`. The refusal of a hello ends the session."""
        pending = self._find(message_id)
        kind = self._refusal_kind(pending)
        self._require(kind)
        data = self._error(code, message, reply_to=message_id)
        self._settled(message_id, refused=True)
        self._advance(kind)
        return data

    def push(self, name: str, body: Body, message_id: str) -> bytes:
        """Return a frame that is not an answer.

        Raise NotOpen before the first confirmed capacity, and InvalidValue for a body that this client does not accept.
        """
        self._require(Kind.PUSH)
        pushed = self.vocabulary.pushes.get(name)
        if pushed is None:
            raise InvalidValue("type", "is not a push of this subprotocol")
        wire = body.to_body()
        # Reading a whole set again would cost a fifth of the node's time. Its sender checks the stored texts.
        if not (isinstance(pushed.body, Either) and isinstance(body, pushed.body.present)):
            pushed.body.parse(wire)
        pushed.check(self._greeted_with, body)
        frame = Frame(type=name, message_id=parse_id(message_id, "message_id"), session_id=self.session_id, body=wire)
        return encode(frame, limits=self.limits)

    def fatal(self, code: ErrorCode, message: str) -> bytes:
        """Return the error frame that ends the session, even if requests are in flight."""
        self._require(Kind.FATAL)
        data = self._error(code, message, reply_to=None)
        self._advance(Kind.FATAL)
        return data

    def _find(self, message_id: str) -> Pending:
        pending = self._pending.get(message_id)
        if pending is None:
            raise CannotSend(f"request {message_id} is not in flight")
        return pending

    def _answer(self, name: str, session_id: str | None, message_id: str, body: Body) -> bytes:
        pending = self._find(message_id)
        if pending.body is None:
            raise CannotSend(f"request {message_id} is invalid and can only be refused")
        kind = self._answer_kind(pending)
        self._require(kind)
        wire = body.to_body()
        pending.exchange.reply.parse(wire)
        pending.exchange.check(pending.body, body)
        frame = Frame(type=name, message_id=self._make_id(), session_id=session_id, reply_to=message_id, body=wire)
        data = encode(frame, limits=self.limits)
        self._settled(message_id, refused=False)
        self._advance(kind)
        return data

    def _error(self, code: ErrorCode, message: str, *, reply_to: str | None) -> bytes:
        error = WireError(code, message[:MESSAGE_LENGTH_MAX] or code)
        frame = Frame(
            type=ERROR, message_id=self._make_id(), session_id=self.session_id, reply_to=reply_to, error=error
        )
        return encode(frame, limits=self.limits)
