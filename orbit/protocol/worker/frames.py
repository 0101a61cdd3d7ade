"""The subprotocol `pulse.worker.v1`, with which a worker receives tasks, starts them and reports their outcome.

| frame           | direction | body                          | answered by               |
| --------------- | --------- | ----------------------------- | ------------------------- |
| worker.hello    | client    | `Hello`                       | worker.welcome: `Welcome` |
| worker.capacity | client    | `Capacity`                    | ack: `Welcome`            |
| worker.resume   | client    | `Attempt`                     | ack: `Lease`              |
| task.start      | client    | `Attempt`                     | ack: `CommandResult`      |
| task.renew      | client    | `Attempt`                     | ack: `CommandResult`      |
| task.finish     | client    | `Finish`                      | ack: `CommandResult`      |
| task.submit     | client    | `Submit`                      | ack: `Submitted`          |
| task.recall     | client    | `Recall`                      | ack: `Recalled`           |
| task.assign     | server    | `Assignment`                  | nothing                   |
| task.cancel     | server    | `Cancellation`                | nothing                   |

`session.body` says how the fields of a body are read and written.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import Secret
from orbit.protocol.limits import TEXT_NAME_MAX
from orbit.protocol.session.body import COUNTER, HANDLER, ID, NAME, Body, Items, Member, integer, text
from orbit.protocol.session.vocabulary import Either, Pushed, Request, Vocabulary
from orbit.protocol.version import parse_version
from orbit.protocol.worker.assignment import AssignedTask, Assignment, Cancellation
from orbit.protocol.worker.attempt import Attempt, CommandResult, Finish, Lease, Operation
from orbit.protocol.worker.next_task import ResultWithNext
from orbit.protocol.worker.submission import Recall, Recalled, Submit, Submitted

SUBPROTOCOL: Final = "pulse.worker.v1"
PATH: Final = "/v1/workers"
CAPACITY_MAX: Final = 1_000
CAPABILITIES_MAX: Final = 1_000
PID_MAX: Final = 2**32 - 1


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Capability(Body):
    """A handler that a worker offers, with its versions."""

    handler: Annotated[str, HANDLER]
    handler_version: Annotated[str, NAME]
    payload_version: Annotated[str, NAME]

    @classmethod
    def of(cls, task: AssignedTask) -> Self:
        """Return the capability that a worker needs for `task`."""
        return cls(handler=task.handler, handler_version=task.handler_version, payload_version=task.payload_version)


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello(Body):
    """Registers a worker instance, which is one process.

    The instance sends the same values when it reconnects. A restarted process is a new instance with new values. A new
    hello ends the earlier session of the instance. `capacity` is the maximum for every later worker.capacity.
    """

    instance_id: Annotated[str, ID]
    instance_secret: Secret = field(repr=False)
    queue_id: Annotated[str, ID]
    capacity: Annotated[int, integer(1, CAPACITY_MAX)]
    capabilities: Annotated[tuple[Capability, ...], Items(1, CAPABILITIES_MAX)]
    cancellation_notifications: bool = False
    concurrency_keys: bool = False

    def _check(self, path: str) -> None:
        if len(set(self.capabilities)) != len(self.capabilities):
            raise InvalidValue(f"{path}.capabilities", "must not have the same capability twice")


@dataclass(frozen=True, slots=True, kw_only=True)
class Welcome(Body):
    """The state of the session: the answer to the hello and to every capacity.

    `revision` counts the sessions of the instance. A newer session ends the older one. `sequence` is absent before the
    first capacity of the session. `drain` stays the same after a reconnect. `version` is the node's release.
    `retry_after` is true if the node accepts `Finish.retry_after_ms`. `start_next` and `may_wait` say the same of those
    members, `groups` and `description` of those of `Capacity`, and `submit` of task.submit and task.recall.
    """

    instance_id: Annotated[str, ID]
    queue_id: Annotated[str, ID]
    revision: Annotated[int, COUNTER]
    session_until: datetime
    server_time: datetime
    capacity: Annotated[int, integer(0, CAPACITY_MAX)]
    drain: bool
    sequence: Annotated[int | None, COUNTER] = None
    retry_after: bool = False
    start_next: bool = False
    groups: bool = False
    description: bool = False
    may_wait: bool = False
    submit: bool = False
    version: Annotated[str | None, Member(parse_version)] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedQueue(Body):
    """One of the queues into which an application divides its tasks, such as Celery's, and the tasks in it."""

    name: Annotated[str, text(1, TEXT_NAME_MAX)]
    capabilities: Annotated[tuple[Capability, ...], Items(1, CAPABILITIES_MAX)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Description(Body):
    """What people know a worker by.

    `queue_names` has all of the application's. The worker serves those that have a capability of its hello.
    """

    name: Annotated[str, text(1, TEXT_NAME_MAX)]
    host: Annotated[str, text(0, TEXT_NAME_MAX)]
    pid: Annotated[int, integer(0, PID_MAX)]
    queue_names: Annotated[tuple[NamedQueue, ...], Items(0, CAPABILITIES_MAX)] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity(Body):
    """The maximum number of tasks that the worker holds in total. It renews the session, but no lease.

    With zero, the worker gets no new tasks, but keeps those that it has. `drain` means that it will never want new
    tasks again, and cannot be undone. These members are required, so that a missing one cannot be mistaken for zero.

    `groups` has a number for each capability of the hello. Those with the same number are a group, and the groups take
    turns. It is here, and not in the hello, because only the welcome tells whether the node accepts it. The same holds
    for `description`.
    """

    sequence: Annotated[int, COUNTER]
    capacity: Annotated[int, integer(0, CAPACITY_MAX)]
    drain: bool
    groups: Annotated[tuple[Annotated[int, integer(0, CAPABILITIES_MAX - 1)], ...], Items(1, CAPABILITIES_MAX)] = ()
    description: Description | None = None


def _check_welcome(hello: Hello, welcome: Welcome) -> None:
    if (welcome.instance_id, welcome.queue_id) != (hello.instance_id, hello.queue_id):
        raise InvalidValue("body.instance_id", "must be the same as in the hello, and so must queue_id")
    if welcome.sequence is not None:
        raise InvalidValue("body.sequence", "must be absent before the first capacity")


def _check_capacity(capacity: Capacity, welcome: Welcome) -> None:
    if (welcome.sequence, welcome.capacity, welcome.drain) != (capacity.sequence, capacity.capacity, capacity.drain):
        raise InvalidValue("body.sequence", "must be the same as in the request, and so must capacity and drain")


def _check_lease(attempt: Attempt, lease: Lease) -> None:
    if lease.identity != attempt.identity:
        raise InvalidValue("body.attempt_id", "must be the same as in the request, and so must task_id and epoch")


def _check_result(operation: Operation, attempt: Attempt, result: CommandResult | ResultWithNext) -> None:
    if isinstance(result, ResultWithNext):
        raise InvalidValue("body.next", "needs a report with start_next")
    # The parser has already checked that receipt and lease belong to the same attempt.
    if (result.receipt.operation, result.receipt.identity) != (operation, attempt.identity):
        raise InvalidValue("body.receipt", "must belong to the operation and attempt of the request")


def _check_start(attempt: Attempt, result: CommandResult) -> None:
    _check_result(Operation.START, attempt, result)


def _check_renewal(attempt: Attempt, result: CommandResult) -> None:
    _check_result(Operation.RENEW, attempt, result)


def _check_finish(finish: Finish, result: CommandResult | ResultWithNext) -> None:
    if isinstance(result, ResultWithNext) and finish.start_next:
        result = result.result
    _check_result(Operation.FINISH, finish.attempt, result)


def _check_submitted(submit: Submit, submitted: Submitted) -> None:
    if submitted.operation_key != submit.operation_key:
        raise InvalidValue("body.operation_key", "must be the same as in the request")


def _check_recalled(recall: Recall, recalled: Recalled) -> None:
    if recalled.message_id != recall.message_id:
        raise InvalidValue("body.message_id", "must be the same as in the request")


def _check_assignment(hello: Hello, assignment: Assignment) -> None:
    task = assignment.task
    if task.queue_id != hello.queue_id:
        raise InvalidValue("body.task.queue_id", "must be the same as in the hello")
    if Capability.of(task) not in hello.capabilities:
        raise InvalidValue("body.task.handler", "must be in the hello's capabilities, with the same versions")
    if task.concurrency_key is not None and not hello.concurrency_keys:
        raise InvalidValue("body.task.concurrency_key", "needs a hello with concurrency_keys")


def _check_cancellation(hello: Hello, _: Cancellation) -> None:
    if not hello.cancellation_notifications:
        raise InvalidValue("type", "needs a hello with cancellation_notifications")


_RESULT: Final = Either("next", ResultWithNext, CommandResult)

VOCABULARY: Final = Vocabulary(
    subprotocol=SUBPROTOCOL,
    path=PATH,
    hello="worker.hello",
    welcome="worker.welcome",
    greeting=Request(Hello, Welcome, _check_welcome),
    capacity="worker.capacity",
    requests={
        "worker.capacity": Request(Capacity, Welcome, _check_capacity),
        "worker.resume": Request(Attempt, Lease, _check_lease),
        "task.start": Request(Attempt, _RESULT, _check_start),
        "task.renew": Request(Attempt, _RESULT, _check_renewal),
        "task.finish": Request(Finish, _RESULT, _check_finish),
        "task.submit": Request(Submit, Submitted, _check_submitted),
        "task.recall": Request(Recall, Recalled, _check_recalled),
    },
    pushes={
        "task.assign": Pushed(Assignment, _check_assignment),
        "task.cancel": Pushed(Cancellation, _check_cancellation),
    },
)
"""The definition of the subprotocol, for `ClientSession` and `ServerSession`."""
