"""The possible outcomes of storing a result event, and the exceptions for an event that was not stored.

Logs, metrics and the documentation use the values of `Outcome` too.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar, Final, cast

from receiver.core.inbox.cause import HasSubject, signature

if TYPE_CHECKING:
    from orbit.mysql.errors import CommitUnconfirmed, NotCommitted


class Outcome(StrEnum):
    """All possible outcomes of an event."""

    APPLIED = "applied"
    """The event was recorded, and the view was updated."""
    STALE = "stale"
    """The event was recorded, but the view already had a higher version."""
    DUPLICATE = "duplicate"
    """The event had already been recorded with the same content. Nothing changed."""
    EVENT_CONFLICT = "event_conflict"
    """The same event id had already been recorded with other content. Nothing changed."""
    VERSION_CONFLICT = "version_conflict"
    """The view has the same version from another event. Everything was rolled back."""
    INVALID = "invalid"
    """The receiver or the database refused the event, and would refuse it every time."""
    HANDLER_FAILED = "handler_failed"
    """The function in RECEIVER_HANDLER failed or ran out of time. Everything was rolled back."""
    UNCONFIRMED = "unconfirmed"
    """COMMIT was sent but not confirmed. Only applying the event again shows whether it was recorded."""
    UNAVAILABLE = "unavailable"
    """The database could not be used. Certainly, nothing changed."""

    @property
    def acknowledged(self) -> bool:
        """Whether the delivery may be acknowledged, because the event is committed in the inbox."""
        return self in _ACKNOWLEDGED


_ACKNOWLEDGED: Final = frozenset({Outcome.APPLIED, Outcome.STALE, Outcome.DUPLICATE})


@dataclass(frozen=True, slots=True)
class Applied:
    """An event that is committed in the inbox.

    `applied` is true if the transaction that recorded the event also updated the view. `duplicate` is true if an
    earlier transaction had already recorded the event.
    """

    applied: bool
    duplicate: bool

    @property
    def outcome(self) -> Outcome:
        """The outcome that these two flags stand for."""
        if self.duplicate:
            return Outcome.DUPLICATE
        return Outcome.APPLIED if self.applied else Outcome.STALE


class EventRefused(Exception):
    """This event was not applied, and trying again at once would not help. It is logged each time.

    The exception has ids and digests, but no content.
    """

    outcome: ClassVar[Outcome]


class Discarded(EventRefused):
    """An operator has discarded this event in the quarantine, but Orbit still delivers it."""

    outcome = Outcome.INVALID


class InvalidEvent(EventRefused):
    """The event does not belong into this inbox. The message is a fixed text."""

    outcome = Outcome.INVALID


class Premature(InvalidEvent):
    """A running receiver is about to record the fact that decides about this event."""


class ProbablyHandled(InvalidEvent):
    """Pruning may have removed the record that this event was stored."""


class EventConflict(EventRefused):
    """The inbox has this event id with other content."""

    outcome = Outcome.EVENT_CONFLICT

    def __init__(self, event_id: str, recorded_sha256: str, given_sha256: str) -> None:
        super().__init__(event_id, recorded_sha256, given_sha256)
        self.event_id = event_id
        self.recorded_sha256 = recorded_sha256
        self.given_sha256 = given_sha256

    def __str__(self) -> str:
        return f"event {self.event_id} was recorded with digest {self.recorded_sha256}, but now has {self.given_sha256}"


class VersionConflict(EventRefused):
    """The task's view already has this task version, but from another event."""

    outcome = Outcome.VERSION_CONFLICT

    def __init__(self, event_id: str, task_id: str, task_version: int) -> None:
        super().__init__(event_id, task_id, task_version)
        self.event_id = event_id
        self.task_id = task_id
        self.task_version = task_version

    def __str__(self) -> str:
        return f"version {self.task_version} of task {self.task_id} came from an event other than {self.event_id}"


FIX_HANDLER_ADVICE: Final = (
    "read the exception with `receiver quarantine show DELIVERY_ID --show-error`, and fix its cause."
    " If you change code, restart this process"
)
"""Changed code needs a restart, because a running receiver has imported the old code."""
TIMEOUT_VARIABLE: Final = "RECEIVER_CALL_TIMEOUT"
TIMEOUT_ADVICE: Final = f"if it needs longer, set {TIMEOUT_VARIABLE} to more seconds"


class NoRoute(LookupError):
    """The `Router` has no function for this type of task, and does not ignore it."""

    def __str__(self) -> str:
        return "the router has no function for this type of task: add one with on(), or ignore() the type"


class HandlerFailed(EventRefused):
    """Your own function raised an exception, or one of its statements failed with `errno`. `line` is in your code.

    `exception` is the name of the exception's class. `reason` is a fixed text of ours. `error` is the original
    exception. It may have user data, so no message shows it.
    """

    outcome = Outcome.HANDLER_FAILED
    has_decrypted = False
    """Whether the call has read encrypted data, which the message of `error` could then quote."""

    def __init__(  # noqa: PLR0917 - an exception is copied by its positional arguments
        self,
        event_id: str,
        exception: str,
        line: str,
        errno: int | None,
        reason: str = "",
        error: BaseException | None = None,
    ) -> None:
        super().__init__(event_id, exception, line, errno, reason)
        self.reason = reason
        self.error = error
        self.event_id = event_id
        self.exception = exception
        self.line = line
        self.errno = errno

    @property
    def unknown_type(self) -> bool:
        """Whether the handler does not know the type of the task. A process of a newer release may know it."""
        return isinstance(self.error, NoRoute)

    @property
    def signature(self) -> str:
        """What was raised, and where. It is the same for all events that fail in the same way."""
        subject = f"({cast('HasSubject', self.error).subject})" if issubclass(type(self.error), HasSubject) else ""
        return signature(self.exception + subject, self.errno, self.line)

    @property
    def cause(self) -> str:
        """The signature, followed by the reason if there is one."""
        return f"{self.signature}: {self.reason}" if self.reason else self.signature

    def __str__(self) -> str:
        return f"the handler failed for event {self.event_id}: {self.cause}"


class Undecided(Exception):
    """The database has not stored the event in time, or has not confirmed it.

    `outcome` is UNCONFIRMED if a COMMIT got no answer, INVALID if the database refuses the values, and otherwise
    UNAVAILABLE.
    """

    def __init__(self, outcome: Outcome, failure: CommitUnconfirmed | NotCommitted) -> None:
        super().__init__(outcome, failure)
        self.outcome = outcome
        self.failure = failure

    def __str__(self) -> str:
        return f"{self.outcome}: {self.failure}"


def failure_log_fields(failure: CommitUnconfirmed | NotCommitted) -> dict[str, Any]:
    name = type(failure).__name__
    return {"failure": name, "errno": failure.errno, "kind": str(failure.kind), "reason": str(failure)}
