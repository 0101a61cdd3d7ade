"""The common part of the client's and the server's session: its state, and which frames are allowed.

`phases.TRANSITIONS` has all allowed frames. `machine` has the two kinds of sessions.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from orbit.protocol.errors import ErrorCode, ProtocolError
from orbit.protocol.limits import Limits
from orbit.protocol.session.frame import Frame
from orbit.protocol.session.phases import TRANSITIONS, Kind, Phase
from orbit.protocol.session.vocabulary import Request, Vocabulary


class UnexpectedFrame(ProtocolError):
    """A valid frame that is not allowed at this point. The connection must end."""


class CannotSend(Exception):
    """This side may not send the frame now. Nothing was sent, and the session is unchanged."""


class NotOpen(CannotSend):
    """The current phase does not allow the frame."""


class SessionBusy(CannotSend):
    """The maximum number of requests is already in flight."""


class DuplicateRequest(CannotSend):
    """A request with this message id is already in flight."""


@dataclass(frozen=True, slots=True)
class Pending:
    """A request without an answer. `body` is None if it was invalid."""

    type: str
    exchange: Request
    body: Any


class SessionEnd:
    """The state of both kinds of sessions: phase, session id, requests in flight, and the current capacity."""

    def __init__(self, vocabulary: Vocabulary, limits: Limits | None = None) -> None:
        self.vocabulary = vocabulary
        self.limits = limits or Limits()
        self.phase = Phase.GREETING
        self.session_id: str | None = None
        self._pending: dict[str, Pending] = {}
        self._greeted_with: Any = None
        self._capacity: Any = None
        self._refused_capacity = False

    @property
    def in_flight(self) -> int:
        """The number of requests without an answer."""
        return len(self._pending)

    def lost(self) -> tuple[str, ...]:
        """Close the session after the connection was lost. Return the ids of unanswered requests, oldest first.

        These include the hello. The other side may or may not have carried them out. A second call returns nothing.
        """
        self.phase = Phase.CLOSED
        open_ids = tuple(self._pending)
        self._pending.clear()
        return open_ids

    def _allows(self, kind: Kind) -> bool:
        return kind in TRANSITIONS[self.phase]

    def _advance(self, kind: Kind) -> None:
        self.phase = TRANSITIONS[self.phase][kind]

    def _require(self, kind: Kind) -> None:
        """Raise NotOpen if the phase does not allow this side to send the frame."""
        if not self._allows(kind):
            raise NotOpen(f"{kind} is not allowed in phase {self.phase}")

    def _expect(self, kind: Kind) -> None:
        """Raise UnexpectedFrame if the phase does not allow the received frame."""
        if not self._allows(kind):
            raise UnexpectedFrame(f"{kind} is not allowed in phase {self.phase}")

    def _check_session(self, frame: Frame) -> None:
        if frame.session_id is None or frame.session_id != self.session_id:
            raise UnexpectedFrame("session_id does not belong to this session")

    def _settled(self, message_id: str, *, refused: bool) -> None:
        """Record that a request has its answer and is no longer in flight."""
        pending = self._pending.pop(message_id)
        if pending.type != self.vocabulary.capacity:
            return
        if refused:
            self._refused_capacity = True
        elif self._capacity is None or self._capacity.sequence < pending.body.sequence:
            self._capacity = pending.body

    def _answer_kind(self, pending: Pending) -> Kind:
        if pending.type == self.vocabulary.hello:
            return Kind.WELCOME
        return Kind.CONFIRMATION if pending.type == self.vocabulary.capacity else Kind.ACK

    def _refusal_kind(self, pending: Pending) -> Kind:
        return Kind.FATAL if pending.type == self.vocabulary.hello else Kind.REFUSAL

    def _sequence_fault(self, body: Any) -> tuple[ErrorCode, str] | None:
        """Return why a capacity is not allowed after the last one, or None.

        The last one is the newest that was not refused. The sequence of a refused capacity can be used again or
        skipped.
        """
        asked = [pending.body for pending in self._pending.values() if pending.type == self.vocabulary.capacity]
        standing = [capacity for capacity in (self._capacity, *asked) if capacity is not None]
        if not standing:
            first = not (asked or self._refused_capacity)
            return (ErrorCode.INVALID_ARGUMENT, "must start at 1") if first and body.sequence != 1 else None
        last = max(standing, key=lambda capacity: capacity.sequence)
        if body.sequence < last.sequence:
            return ErrorCode.STATE_CONFLICT, "must not be lower than the last one"
        if body.sequence == last.sequence and body != last:
            return ErrorCode.IDEMPOTENCY_CONFLICT, "was already used with other content"
        return None
