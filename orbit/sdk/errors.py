"""All exceptions of the SDK.

    OrbitError
    ├── InvalidConfiguration   a URL, a credentials file or a variable is wrong (also a ValueError)
    ├── InvalidRequest         an argument is wrong; nothing was sent (also a ValueError)
    ├── Refused                Orbit refused; has the public error code
    │   ├── HTTPError          ... to an HTTP request, or to the upgrade of a WebSocket
    │   └── SessionRefused     ... on an open WebSocket
    │       ├── SubscriptionClosed  ... of a consumer, because its subscription was closed
    │       └── WorkerError         ... of a worker: its hello, one operation, or the whole session
    ├── TransportError         no answer to an HTTP request, or no connection
    │   └── InvalidResponse    an answer that is not from Orbit, or cannot be read
    │       └── ProxyError          ... with a status that is no success (also an HTTPError, without a code)
    ├── Disconnected           an open WebSocket connection has ended
    │   ├── NoAnswer           ... because a request had no answer in time
    │   └── WorkerDisconnected      ... of a worker
    │       └── WorkerTimeout       ... because an operation had no answer in time (also a TimeoutError)
    ├── ProtocolMismatch       the other side does not support the subprotocol
    │   └── WorkerProtocolError     ... or violated it on a worker's connection
    ├── NodeTooOld             the node has an earlier release than this program
    ├── NotSent                a request was not sent; the connection is still usable
    │   ├── DuplicateMessage        ... because its message id is already in flight
    │   └── WorkerBusy              ... because too many requests of this worker are in flight
    ├── WorkerClosed           the program closed the worker's connection
    ├── WorkerBackpressure     the worker's connection was ended because its messages were not read
    ├── WrongQueue             the subscription does not belong to the configured queue
    ├── TaskNotSucceeded       a task whose result was awaited has failed, was cancelled or needs review
    ├── UnexpectedResult       a task's result does not have the expected type
    └── Unavailable            raised by a handler to pause the consumer, for example when its database is down

`str` only contains classes, codes, ids, operation keys and fixed texts. It never contains a token, a secret, a body or
a text from the other side. `temporary` is true if the same call may succeed later; only then does the SDK reconnect.
Only a refusal by Orbit itself is permanent.
"""

from __future__ import annotations

from typing import Final, Self

from msgspec import UNSET

from orbit.protocol.errors import HTTP_STATUS, ErrorCode
from orbit.protocol.http.batch import EarlierTask
from orbit.protocol.http.permissions import Permission, with_option
from orbit.protocol.http.tasks import RemovedTask, Task

_TEMPORARY_STATUS: Final = frozenset({408, 425, 429})


def _status_of(code: str) -> int:
    """Return the HTTP status of a code. An unknown code comes from a newer Orbit, so nothing is known about it."""
    return HTTP_STATUS[ErrorCode(code)] if code in HTTP_STATUS else 500


class OrbitError(Exception):
    """The base class of all exceptions of the SDK."""

    temporary: bool = False
    retry_after_s: float | None = None
    """The wait before the next try in seconds, if the other side has requested one."""


class InvalidConfiguration(OrbitError, ValueError):
    """A URL, a credentials file or an environment variable is wrong. The message does not contain the value."""


class InvalidRequest(OrbitError, ValueError):
    """An argument is invalid. Nothing was sent."""


class Refused(OrbitError):
    """Orbit refused a request. `code` is the public error code, or None if the answer had none."""

    code: str | None


class HTTPError(Refused):
    """Orbit refused an HTTP request or the upgrade of a WebSocket.

    `message` is Orbit's explanation for people; it is not part of `str`. Give `request_id` to Orbit's
    operators if you need help. `outcome_unknown` is true for 5xx, because the request may have been carried out.
    """

    earlier: EarlierTask | None = None
    """For an IDEMPOTENCY_CONFLICT of `submit_many`: the task with the key, if it has the same queue and type."""
    removed: RemovedTask | None = None
    """For TASK_REMOVED: what Orbit still knows of the task that had the key. None for a schedule's own task."""
    operation_key: str | None = None
    """The request's operation key, if it had one."""

    def __init__(
        self,
        status: int,
        code: str | None = None,
        request_id: str | None = None,
        message: str | None = None,
        *,
        retry_after_s: float | None = None,
    ) -> None:
        super().__init__(status, code, request_id)
        self.status = status
        self.code = code
        self.request_id = request_id
        self.message = message
        self.retry_after_s = retry_after_s
        self.outcome_unknown = status >= 500
        self.temporary = status >= 500 or status in _TEMPORARY_STATUS

    @classmethod
    def of_code(cls, code: str, request_id: str | None, message: str | None) -> Self:
        """Return the error for one entry of a batch request. An unknown code comes from a newer Orbit."""
        return cls(_status_of(code), code, request_id, message)

    def __str__(self) -> str:
        words = [f"HTTP {self.status}"]
        if self.code is not None:
            words.append(self.code)
        if self.request_id is not None:
            words.append(f"request_id={self.request_id}")
        if (permission := self.permission) is not None:
            return f"{' '.join(words)}: the credential lacks {with_option(Permission(permission))}"
        if self.code in {ErrorCode.IDEMPOTENCY_CONFLICT, ErrorCode.TASK_REMOVED} and self.operation_key is not None:
            words.append(f"operation_key={self.operation_key}")
        return " ".join(words)

    @property
    def permission(self) -> str | None:
        """The permission that the credential lacks, if that is why the request was refused."""
        said = (self.message or "").split() if self.code == ErrorCode.PERMISSION_DENIED else ()
        return next((permission.value for permission in Permission if permission in said), None)


class SessionRefused(Refused):
    """Orbit refused the hello or a request on an open WebSocket, or ended the session with an error."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code: str = code
        status = _status_of(code)
        self.temporary = status >= 500 or status in _TEMPORARY_STATUS

    def __str__(self) -> str:
        return f"the session was refused: {self.code}"


class SubscriptionClosed(SessionRefused):
    """A consumer's subscription was closed. It cannot be resumed, so subscribe again for further events."""

    def __init__(self, subscription_id: str) -> None:
        super().__init__(ErrorCode.STATE_CONFLICT.value)
        self.args = (subscription_id,)  # `copy` and `pickle` pass these to this constructor
        self.subscription_id = subscription_id

    def __str__(self) -> str:
        return f"subscription {self.subscription_id} is closed, and gets no more events"


class TransportError(OrbitError):
    """There was no answer to an HTTP request, or no connection.

    `outcome_unknown` is false if nothing was sent. If it is true, the request may have been carried out. Repeat the
    call with the same operation key to find out.
    """

    temporary = True

    def __init__(self, reason: str, *, outcome_unknown: bool) -> None:
        OrbitError.__init__(self, reason, outcome_unknown)  # in a ProxyError, super() is HTTPError
        self.reason = reason
        self.outcome_unknown = outcome_unknown

    def __str__(self) -> str:
        fate = "the outcome is unknown" if self.outcome_unknown else "nothing was sent"
        return f"{self.reason}; {fate}"


class InvalidResponse(TransportError):
    """The answer is not from Orbit: a page from a proxy, a redirect, or an error without Orbit's error
    body.

    This is also raised for a success whose body is too large, compressed, not strict JSON, or without the expected
    members. The reason has the status and the content type. `status` is the HTTP status, if there was one.
    """

    def __init__(
        self,
        reason: str,
        *,
        outcome_unknown: bool = True,
        retry_after_s: float | None = None,
        status: int | None = None,
    ) -> None:
        super().__init__(reason, outcome_unknown=outcome_unknown)
        self.retry_after_s = retry_after_s
        self.status = status

    def __str__(self) -> str:
        return super().__str__() if self.outcome_unknown else self.reason


class ProxyError(InvalidResponse, HTTPError):
    """An unsuccessful status without Orbit's error body, such as a proxy's 503. It is always temporary.

    Its `status` says nothing about the request. To recognise a refusal by Orbit, compare `code`, which is None here.
    """

    status: int
    code = None
    request_id = None
    message = None


class Disconnected(OrbitError):
    """An open WebSocket connection has ended. `close_code` is its close code (RFC 6455), or None."""

    temporary = True

    def __init__(self, reason: str, close_code: int | None = None) -> None:
        super().__init__(reason, close_code)
        self.reason = reason
        self.close_code = close_code

    def __str__(self) -> str:
        return self.reason if self.close_code is None else f"{self.reason} (close code {self.close_code})"


class NoAnswer(Disconnected):
    """A request got no answer in time. Its outcome is unknown, and the connection was closed."""


class ProtocolMismatch(OrbitError):
    """The other side selected the subprotocol, but did not answer the hello correctly."""


class NodeTooOld(OrbitError):
    """The node has an earlier release than this program. The message names both, and says what to do.

    A consumer or a runner only raises this at its start. Once it has had a session, it waits for a newer node.
    """


class NotSent(OrbitError):
    """A request was not sent, because too many are in flight. The connection is still usable."""

    temporary = True


class DuplicateMessage(NotSent):
    """A request with this message id is already in flight."""

    def __init__(self, message_id: str) -> None:
        super().__init__(message_id)
        self.message_id = message_id

    def __str__(self) -> str:
        return f"request {self.message_id} is in flight"


class WrongQueue(OrbitError):
    """The subscription does not belong to the credentials' queue. No deliveries were taken."""

    def __init__(self, subscription_id: str, queue_id: str, expected: str) -> None:
        super().__init__(subscription_id, queue_id, expected)
        self.subscription_id = subscription_id
        self.queue_id = queue_id
        self.expected = expected

    def __str__(self) -> str:
        return f"subscription {self.subscription_id} is for queue {self.queue_id}, but configured is {self.expected}"


class TaskNotSucceeded(OrbitError):
    """A task is over, but has not succeeded. `task` has its state, error code and details.

    With the state NEEDS_REVIEW, nobody knows whether the task took effect. Do not submit it again before a person has
    found out.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.task = task

    def __str__(self) -> str:
        code = "" if self.task.error_code is UNSET else f" ({self.task.error_code})"
        return f"task {self.task.task_id} is {self.task.state}{code}"


class UnexpectedResult(OrbitError):
    """The result of a task that has succeeded does not have the expected type."""

    def __init__(self, task_id: str) -> None:
        super().__init__(task_id)
        self.task_id = task_id

    def __str__(self) -> str:
        return f"the result of task {self.task_id} does not have the expected type"


class Unavailable(OrbitError):
    """Raise this in a handler if something that it needs is not available. The consumer pauses until `resume()`.

    Use `started=False` if the handler has not done anything for the event yet. The delivery is then given back and
    loses no attempt.
    """

    temporary = True
    started: bool = True

    def __init__(self, *reason: object, started: bool = True) -> None:
        super().__init__(*reason)
        self.started = started


class WorkerError(SessionRefused):
    """Orbit refused a worker's hello or operation, or ended its session. `code` has the reason.

    After UNAVAILABLE and INTERNAL, the operation may have been carried out. Repeat it with the same id and content.
    """

    def __str__(self) -> str:
        return f"refused by the platform: {self.code}"


class WorkerDisconnected(Disconnected):
    """A worker's connection has ended. The outcome of unanswered operations is unknown."""


class WorkerTimeout(WorkerDisconnected, TimeoutError):
    """A worker's operation or its hello got no answer in time. The connection was closed."""

    errno = None  # TimeoutError is an OSError, which would use the reason as its errno

    def __init__(self, reason: str) -> None:
        super().__init__(reason)


class WorkerProtocolError(ProtocolMismatch):
    """The protocol was violated on a worker's connection. Reconnecting would not help."""


class WorkerBusy(NotSent):
    """An operation was not sent, because 32 are in flight, or because it could not be sent in time."""


class WorkerClosed(OrbitError):
    """The worker's connection was closed with `close()`. The outcome of operations in progress is unknown."""


class WorkerBackpressure(OrbitError):
    """The SDK closed the worker's connection, because too many assignments or cancellations were not read.

    Orbit gives the tasks to other workers when their leases end. The outcome of operations in progress is
    unknown.
    """

    temporary = True
