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

`parse` reads an untrusted body and raises `InvalidValue` with the path of the wrong member. `to_body` returns the form
for the wire. Unknown members are refused unless `lenient` is true. The SDK sets it, because the server may be newer.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.members import read_flag, read_list, read_object, read_text
from orbit.protocol.json.strict import as_int
from orbit.protocol.json.values import Secret, format_time, parse_counter, parse_id, parse_name, parse_time
from orbit.protocol.limits import TEXT_NAME_MAX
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

_FEATURES: Final = ("retry_after", "start_next", "groups", "description", "may_wait", "submit")


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Capability:
    """A handler that a worker offers, with its versions."""

    handler: str
    handler_version: str
    payload_version: str

    @classmethod
    def of(cls, task: AssignedTask) -> Self:
        """Return the capability that a worker needs for `task`."""
        return cls(handler=task.handler, handler_version=task.handler_version, payload_version=task.payload_version)

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        names = frozenset({"handler", "handler_version", "payload_version"})
        members = read_object(body, path, names, lenient=lenient)
        return cls(
            handler=parse_name(members["handler"], f"{path}.handler", max_length=128),
            handler_version=parse_name(members["handler_version"], f"{path}.handler_version"),
            payload_version=parse_name(members["payload_version"], f"{path}.payload_version"),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {
            "handler": self.handler,
            "handler_version": self.handler_version,
            "payload_version": self.payload_version,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """Registers a worker instance, which is one process.

    The instance sends the same values when it reconnects. A restarted process is a new instance with new values. A new
    hello ends the earlier session of the instance. `capacity` is the maximum for every later worker.capacity.
    """

    instance_id: str
    instance_secret: Secret = field(repr=False)
    queue_id: str
    capacity: int
    capabilities: tuple[Capability, ...]
    cancellation_notifications: bool = False
    concurrency_keys: bool = False

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(
            body,
            path,
            frozenset({"instance_id", "instance_secret", "queue_id", "capacity", "capabilities"}),
            frozenset({"cancellation_notifications", "concurrency_keys"}),
            lenient=lenient,
        )
        where = f"{path}.capabilities"
        capabilities = read_list(members["capabilities"], where, Capability.parse, most=CAPABILITIES_MAX)
        if len(set(capabilities)) != len(capabilities):
            raise InvalidValue(where, "must not have the same capability twice")
        notifications = members.get("cancellation_notifications", False)
        return cls(
            instance_id=parse_id(members["instance_id"], f"{path}.instance_id"),
            instance_secret=Secret.parse(members["instance_secret"], f"{path}.instance_secret"),
            queue_id=parse_id(members["queue_id"], f"{path}.queue_id"),
            capacity=as_int(members["capacity"], f"{path}.capacity", 1, CAPACITY_MAX),
            capabilities=capabilities,
            cancellation_notifications=read_flag(notifications, f"{path}.cancellation_notifications"),
            concurrency_keys=read_flag(members.get("concurrency_keys", False), f"{path}.concurrency_keys"),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire, with the secret."""
        body: dict[str, Any] = {
            "instance_id": self.instance_id,
            "instance_secret": self.instance_secret.reveal(),
            "queue_id": self.queue_id,
            "capacity": self.capacity,
            "capabilities": [capability.to_body() for capability in self.capabilities],
        }
        if self.cancellation_notifications:
            body["cancellation_notifications"] = True
        if self.concurrency_keys:
            body["concurrency_keys"] = True
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Welcome:
    """The state of the session: the answer to the hello and to every capacity.

    `revision` counts the sessions of the instance. A newer session ends the older one. `sequence` is absent before the
    first capacity of the session. `drain` stays the same after a reconnect. `version` is the node's release.
    `retry_after` is true if the node accepts `Finish.retry_after_ms`. `start_next` and `may_wait` say the same of those
    members, `groups` and `description` of those of `Capacity`, and `submit` of task.submit and task.recall.
    """

    instance_id: str
    queue_id: str
    revision: int
    session_until: datetime
    server_time: datetime
    capacity: int
    drain: bool
    sequence: int | None = None
    retry_after: bool = False
    start_next: bool = False
    groups: bool = False
    description: bool = False
    may_wait: bool = False
    submit: bool = False
    version: str | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        required = frozenset(
            {"instance_id", "queue_id", "revision", "session_until", "server_time", "capacity", "drain"}
        )
        members = read_object(body, path, required, frozenset({"sequence", "version", *_FEATURES}), lenient=lenient)
        sequence = members.get("sequence")
        return cls(
            instance_id=parse_id(members["instance_id"], f"{path}.instance_id"),
            queue_id=parse_id(members["queue_id"], f"{path}.queue_id"),
            revision=parse_counter(members["revision"], f"{path}.revision"),
            session_until=parse_time(members["session_until"], f"{path}.session_until"),
            server_time=parse_time(members["server_time"], f"{path}.server_time"),
            capacity=as_int(members["capacity"], f"{path}.capacity", 0, CAPACITY_MAX),
            drain=read_flag(members["drain"], f"{path}.drain"),
            sequence=parse_counter(sequence, f"{path}.sequence") if "sequence" in members else None,
            version=parse_version(members["version"], f"{path}.version") if "version" in members else None,
            **{name: read_flag(members.get(name, False), f"{path}.{name}") for name in _FEATURES},
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {
            "instance_id": self.instance_id,
            "queue_id": self.queue_id,
            "revision": str(self.revision),
            "session_until": format_time(self.session_until),
            "server_time": format_time(self.server_time),
            "capacity": self.capacity,
            "drain": self.drain,
        }
        if self.sequence is not None:
            body["sequence"] = str(self.sequence)
        if self.version is not None:
            body["version"] = self.version
        return body | {name: True for name in _FEATURES if getattr(self, name)}


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedQueue:
    """One of the queues into which an application divides its tasks, such as Celery's, and the tasks in it."""

    name: str
    capabilities: tuple[Capability, ...]

    @classmethod
    def parse(cls, body: object, path: str) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"name", "capabilities"}))
        where = f"{path}.capabilities"
        return cls(
            name=read_text(members["name"], f"{path}.name", most=TEXT_NAME_MAX),
            capabilities=read_list(members["capabilities"], where, Capability.parse, most=CAPABILITIES_MAX),
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        return {"name": self.name, "capabilities": [capability.to_body() for capability in self.capabilities]}


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """What people know a worker by.

    `queue_names` has all of the application's. The worker serves those that have a capability of its hello.
    """

    name: str
    host: str
    pid: int
    queue_names: tuple[NamedQueue, ...] = ()

    @classmethod
    def parse(cls, body: object, path: str) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(body, path, frozenset({"name", "host", "pid"}), frozenset({"queue_names"}))
        where = f"{path}.queue_names"
        queues = read_list(members.get("queue_names", []), where, NamedQueue.parse, least=0, most=CAPABILITIES_MAX)
        return cls(
            name=read_text(members["name"], f"{path}.name", most=TEXT_NAME_MAX),
            host=read_text(members["host"], f"{path}.host", least=0, most=TEXT_NAME_MAX),
            pid=as_int(members["pid"], f"{path}.pid", 0, PID_MAX),
            queue_names=queues,
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {"name": self.name, "host": self.host, "pid": self.pid}
        if self.queue_names:
            body["queue_names"] = [queue.to_body() for queue in self.queue_names]
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity:
    """The maximum number of tasks that the worker holds in total. It renews the session, but no lease.

    With zero, the worker gets no new tasks, but keeps those that it has. `drain` means that it will never want new
    tasks again, and cannot be undone. These members are required, so that a missing one cannot be mistaken for zero.

    `groups` has a number for each capability of the hello. Those with the same number are a group, and the groups take
    turns. It is here, and not in the hello, because only the welcome tells whether the node accepts it. The same holds
    for `description`.
    """

    sequence: int
    capacity: int
    drain: bool
    groups: tuple[int, ...] = ()
    description: Description | None = None

    @classmethod
    def parse(cls, body: object, path: str = "body", *, lenient: bool = False) -> Self:
        """Read an untrusted body; raises InvalidValue."""
        members = read_object(
            body,
            path,
            frozenset({"sequence", "capacity", "drain"}),
            frozenset({"groups", "description"}),
            lenient=lenient,
        )
        groups: tuple[int, ...] = ()
        if "groups" in members:
            groups = read_list(members["groups"], f"{path}.groups", _read_group, most=CAPABILITIES_MAX)
        description = None
        if "description" in members:
            description = Description.parse(members["description"], f"{path}.description")
        return cls(
            sequence=parse_counter(members["sequence"], f"{path}.sequence"),
            capacity=as_int(members["capacity"], f"{path}.capacity", 0, CAPACITY_MAX),
            drain=read_flag(members["drain"], f"{path}.drain"),
            groups=groups,
            description=description,
        )

    def to_body(self) -> dict[str, Any]:
        """The body as it goes on the wire."""
        body: dict[str, Any] = {"sequence": str(self.sequence), "capacity": self.capacity, "drain": self.drain}
        if self.groups:
            body["groups"] = list(self.groups)
        if self.description is not None:
            body["description"] = self.description.to_body()
        return body


def _read_group(value: object, path: str) -> int:
    return as_int(value, path, 0, CAPABILITIES_MAX - 1)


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
