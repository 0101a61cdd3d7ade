"""Requests and responses of the HTTP interface, as msgspec structs for Orbit and the SDK.

Unknown members are refused in requests, but ignored in responses, because Orbit may be newer than the SDK. The
bytes are first checked with `json.strict` (duplicate keys, invalid UTF-8, depth). The structs then check types, and
`orbit.server` checks some rules that structs cannot express. Times are text as written by `values.format_time`.
Versions are decimal strings. Payloads and results keep their exact JSON text.

The `repr` of a struct never contains a payload or a result.

Structs with `gc=False` only have members that cannot refer back to them. Answers have hundreds of them, and Python's
garbage collector would look at each one again and again.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from orbit.protocol.json.enums import OpenEnum
from orbit.protocol.limits import TEXT_NAME_MAX, Limits

END = r"\Z"
"""The end of a text in a pattern. In Python `$` also matches before a newline at the end. JSON Schema has only `$`, and
there it means the end alone, so the OpenAPI document has `$` instead."""
_NAME = r"^[A-Za-z0-9][A-Za-z0-9._-]*" + END
_LIMITS = Limits()

Id = Annotated[str, Meta(pattern="^[0-9a-f]{32}$", max_length=32)]
Name = Annotated[str, Meta(pattern=_NAME, min_length=1, max_length=64)]
HandlerName = Annotated[str, Meta(pattern=_NAME, min_length=1, max_length=128)]
ConcurrencyKey = Annotated[str, Meta(pattern="^[!-~]+" + END, min_length=1, max_length=128)]
OutboxRow = Annotated[str, Meta(pattern="^[!-~]+" + END, min_length=1, max_length=128)]
Time = Annotated[
    str,
    Meta(
        pattern="^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}([.][0-9]{1,6})?Z" + END,
        max_length=27,
    ),
]
Version = Annotated[str, Meta(pattern="^[1-9][0-9]{0,19}" + END, max_length=20)]
QueueName = Annotated[str, Meta(min_length=1, max_length=TEXT_NAME_MAX)]
Code = Annotated[str, Meta(pattern="^[A-Z][A-Z0-9_]*" + END, min_length=1, max_length=64)]
LabelValue = Annotated[str, Meta(max_length=128)]
LABELS_MAX = 8
Labels = Annotated[dict[Name, LabelValue], Meta(max_length=LABELS_MAX)]
Window = Annotated[int, Meta(ge=1, le=_LIMITS.window_max)]

DAY_MS = 86_400_000
DELAY_MS_MAX = 3_650 * DAY_MS
EXECUTION_MS_MIN = 500
"""The minimum time limit of a task or an attempt. Workers stop 250 ms before the end, so they need more than that."""
# Only new tasks are held to it: a stored submission with less can be repeated.
_MINIMUM = {"minimum": EXECUTION_MS_MIN}


class TaskState(OpenEnum):
    """The state of a task. The last four have a result event. NEEDS_REVIEW is not final, but waits for a person."""

    WAITING = "WAITING"
    LEASED = "LEASED"
    RUNNING = "RUNNING"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"
    NEEDS_REVIEW = "NEEDS_REVIEW"


OVER = frozenset({TaskState.SUCCEEDED, TaskState.FAILED, TaskState.CANCELLED, TaskState.NEEDS_REVIEW})
"""The states with a result event. No worker has the task any more."""


class RecoverySafety(OpenEnum):
    """Whether a task can be tried again automatically after an attempt with an unknown effect."""

    RECONCILE_ONLY = "RECONCILE_ONLY"
    IDEMPOTENT = "IDEMPOTENT"


class DeliveryState(OpenEnum):
    """The state of a delivery. `orbit.server.decide.delivery` has the possible changes."""

    PENDING = "PENDING"
    LEASED = "LEASED"
    ACKED = "ACKED"
    EXPIRED = "EXPIRED"
    DISCARDED = "DISCARDED"


class Resolution(OpenEnum):
    """The outcome that a person records for a task in review."""

    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"


class EventType(OpenEnum):
    """The types of events. The first four are result events."""

    SUCCEEDED = "task.succeeded"
    FAILED = "task.failed"
    CANCELLED = "task.cancelled"
    NEEDS_REVIEW = "task.needs_review"
    SUBMITTED = "task.submitted"
    LEASED = "task.leased"
    STARTED = "task.started"
    REQUEUED = "task.requeued"


class RetryPolicy(Struct, frozen=True, gc=False, kw_only=True, forbid_unknown_fields=True):
    """The number of attempts and the waits between them, in milliseconds."""

    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 1
    initial_delay_ms: Annotated[int, Meta(ge=1, le=DAY_MS)] = 1_000
    max_delay_ms: Annotated[int, Meta(ge=1, le=DAY_MS)] = 60_000
    # Can be larger than the task's timeout. Then the smaller one ends the attempt.
    attempt_timeout_ms: Annotated[int, Meta(le=DAY_MS, extra_json_schema=_MINIMUM)] = 300_000

    # Structs of different classes are never equal, but a task's policy must equal the one that was submitted.
    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RetryPolicy):
            return NotImplemented
        return msgspec.structs.astuple(self) == msgspec.structs.astuple(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(msgspec.structs.astuple(self))


class TaskRetryPolicy(RetryPolicy, frozen=True, gc=False, kw_only=True, forbid_unknown_fields=False):
    """The retry policy of an accepted task. The limits may have been different at that time."""

    max_attempts: int = 1
    initial_delay_ms: int = 1_000
    max_delay_ms: int = 60_000
    attempt_timeout_ms: int = 300_000


class SubmitTask(Struct, frozen=True, gc=False, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/tasks. The request cannot be changed after it was accepted.

    With `delay_ms` or `not_before`, the task becomes available later, and `task_timeout_ms` counts from then.

    A receiver sets `outbox_row` to name the row of its outbox that has made the task. It is no part of the content.
    """

    queue_id: Id
    handler: HandlerName
    handler_version: Name
    payload_version: Name
    payload: Raw
    recovery_safety: RecoverySafety = RecoverySafety.RECONCILE_ONLY
    task_timeout_ms: Annotated[int, Meta(le=30 * DAY_MS, extra_json_schema=_MINIMUM)] = 3_600_000
    delay_ms: Annotated[int, Meta(ge=0, le=DELAY_MS_MAX)] | UnsetType = UNSET
    not_before: Time | UnsetType = UNSET
    latest_start_at: Time | UnsetType = UNSET
    retry: RetryPolicy = RetryPolicy()
    priority: Annotated[int, Meta(ge=0, le=9)] = 0
    concurrency_key: ConcurrencyKey | UnsetType = UNSET
    labels: Labels | UnsetType = UNSET
    outbox_row: OutboxRow | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"SubmitTask(queue_id={self.queue_id!r}, handler={self.handler!r}, payload=…)"


class TaskOutline(Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A task without its payload and its result. An absent member means not applicable, false, or priority 0."""

    task_id: Id
    queue_id: Id
    handler: HandlerName
    handler_version: Name
    payload_version: Name
    recovery_safety: RecoverySafety
    task_timeout_ms: int
    retry: TaskRetryPolicy
    state: TaskState
    version: Version
    attempt_count: int
    created_at: Time
    updated_at: Time
    deadline_at: Time
    priority: int = 0
    effect_uncertain: bool = False
    latest_start_at: Time | UnsetType = UNSET
    available_at: Time | UnsetType = UNSET
    concurrency_key: str | UnsetType = UNSET
    key: str | UnsetType = UNSET
    labels: dict[str, str] = {}
    retry_of: Id | UnsetType = UNSET
    error_code: str | UnsetType = UNSET
    cancel_requested_at: Time | UnsetType = UNSET
    completed_at: Time | UnsetType = UNSET
    outbox_row: str | UnsetType = UNSET


class Task(TaskOutline, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The current state of a task. An absent member means not applicable, false, or priority 0."""

    payload: Raw
    result: Raw | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"Task(task_id={self.task_id!r}, state={self.state.value}, version={self.version!r}, payload=…)"


class TaskAccepted(Struct, frozen=True, gc=False, kw_only=True):
    """The answer to a submission. `created` is false if the same key and content were sent before."""

    task: Task
    created: bool


class Uncommitted(OpenEnum):
    """Why the body of an `exactly_once` task is not known to have committed, although its worker has SUCCEEDED."""

    PENDING = "PENDING"
    DISCARDED = "DISCARDED"


class TaskSummary(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task in a list, without payload, result and policy. Absent members have the same meaning as in a Task.

    A task that has failed, was cancelled or needs review has `retried`: whether a manual retry has replaced it. With an
    error code, it also has a `cause`, such as `KeyError at shop/tasks.py:14`.
    An `exactly_once` task has `uncommitted` from its worker's success until its result is acknowledged.
    """

    task_id: Id
    queue_id: Id
    handler: HandlerName
    handler_version: Name
    payload_version: Name
    recovery_safety: RecoverySafety
    state: TaskState
    version: Version
    attempt_count: int
    max_attempts: int
    created_at: Time
    updated_at: Time
    deadline_at: Time
    priority: int = 0
    effect_uncertain: bool = False
    key: str | UnsetType = UNSET
    labels: dict[str, str] = {}
    retry_of: Id | UnsetType = UNSET
    error_code: str | UnsetType = UNSET
    cancel_requested_at: Time | UnsetType = UNSET
    completed_at: Time | UnsetType = UNSET
    cause: str | UnsetType = UNSET
    retried: bool | UnsetType = UNSET
    uncommitted: Uncommitted | UnsetType = UNSET
    worker: str | UnsetType = UNSET


class CancelTask(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """POST /v1/tasks/{task_id}/cancel. The body is optional. `only_unstarted` refuses a task that runs or is over."""

    only_unstarted: bool = False


class ResolveTask(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/tasks/{task_id}/resolve: the outcome of a task, with a person's evidence.

    `evidence` is a text or an object. SUCCEEDED can have a `result`. FAILED needs an `error_code`, and CANCELLED can
    have one.
    """

    outcome: Resolution
    evidence: Annotated[Raw, Meta(extra_json_schema={"type": ["string", "object"], "minLength": 1, "minProperties": 1})]
    result: Annotated[Raw, Meta(extra_json_schema={"not": {"type": "null"}})] | UnsetType = UNSET
    error_code: Code | UnsetType = UNSET

    def __repr__(self) -> str:
        return f"ResolveTask(outcome={self.outcome.value!r}, evidence=…)"


class RetryTask(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/tasks/{task_id}/retry. The body is an empty object, or missing."""


class PauseSubscription(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/pause. The body is an empty object, or missing."""


class ResumeSubscription(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/resume. The body is an empty object, or missing."""


class Queue(Struct, frozen=True, kw_only=True):
    """A queue that the caller's credential gives access to. An absent limit means no limit.

    `paused_names` are the application's queue names that are paused, if there are any, whatever `paused` is.
    """

    queue_id: Id
    namespace: Name
    environment: Name
    name: Name
    created_at: Time
    paused: bool = False
    concurrency_limit: int | UnsetType = UNSET
    start_limit: int | UnsetType = UNSET
    start_window_ms: int | UnsetType = UNSET
    paused_names: list[str] | UnsetType = UNSET


class PauseQueue(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/queues/{queue_id}/pause. Without `queue_name`, or without a body, it means the whole queue."""

    queue_name: QueueName | UnsetType = UNSET


class ResumeQueue(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/queues/{queue_id}/resume. Without `queue_name`, or without a body, paused names stay paused."""

    queue_name: QueueName | UnsetType = UNSET


class QueueLimits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """PUT /v1/queues/{queue_id}/limits: all limits of the queue. A limit that is absent is removed.

    `concurrency_limit` is the maximum of unfinished attempts. `start_limit` is the maximum of starts in each window of
    `start_window_ms`.
    """

    concurrency_limit: Annotated[int, Meta(ge=1, le=1_000_000)] | UnsetType = UNSET
    start_limit: Annotated[int, Meta(ge=1, le=1_000_000)] | UnsetType = UNSET
    start_window_ms: Annotated[int, Meta(ge=100, le=DAY_MS)] | UnsetType = UNSET


class ReceiverIdentity(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A receiver and its database, as in `Binding`. A database has no id before the receiver's first start."""

    name: Name
    location: Id
    database_id: Id | UnsetType = UNSET


class CreateSubscription(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions. Events from before the creation are not delivered.

    If the subscription of `receiver` is closed, that one is reopened instead. It then has a gap; see `ReplaySource`.
    """

    queue_id: Id
    event_types: Annotated[list[EventType], Meta(min_length=1, max_length=8, extra_json_schema={"uniqueItems": True})]
    window: Window = _LIMITS.window_default
    attempt_budget: Annotated[int, Meta(ge=1, le=_LIMITS.attempt_budget_max)] = _LIMITS.attempt_budget_default
    receiver: ReceiverIdentity | UnsetType = UNSET


class Binding(Struct, frozen=True, kw_only=True):
    """The receiver of a subscription. `location` is a digest of where its database was at its last start."""

    name: Name
    database_id: Id
    location: Id
    handler: bool


class Subscription(Struct, frozen=True, kw_only=True):
    """A subscription to a queue's events. `window` limits the deliveries that are leased, expired or tried before."""

    subscription_id: Id
    queue_id: Id
    event_types: list[EventType]
    enabled: bool
    window: int
    attempt_budget: int
    created_at: Time
    updated_at: Time
    binding: Binding | UnsetType = UNSET
    earlier_names: list[Name] | UnsetType = UNSET
    """The names under which it was bound to a receiver with a handler before."""
    closed: bool = False
    """Whether it has ended. Then `enabled` is false, and `window` and `attempt_budget` are 0."""


class DeliveryRecord(Struct, frozen=True, kw_only=True):
    """A delivery of an event to a subscription, without the lease's secret and the event's content.

    After a release with a delay, it is LEASED until it is due at `lease_until`. `cause` is the text that a consumer
    gave with such a release. The last four members are absent unless they are true.
    """

    delivery_id: Id
    subscription_id: Id
    event_id: Id
    state: DeliveryState
    attempts: int
    attempt_budget: int
    created_at: Time
    updated_at: Time
    epoch: Version | UnsetType = UNSET
    lease_until: Time | UnsetType = UNSET
    acked_at: Time | UnsetType = UNSET
    cause: str | UnsetType = UNSET
    missed: bool | UnsetType = UNSET
    """It was DISCARDED by closing its subscription, and not by a person."""
    held: bool | UnsetType = UNSET
    """It is LEASED for a replay, so no consumer gets it before `lease_until`."""
    discarded: bool | UnsetType = UNSET
    """A person has given it up. Unless it is DISCARDED, Orbit has only heard of that from a consumer."""
    stored_after_discard: bool | UnsetType = UNSET
    """It is ACKED, although its consumer had given up the event before."""


class GrantAttempts(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/deliveries/{delivery_id}/grant: more attempts for a delivery that is not acknowledged or discarded."""

    attempts: Annotated[int, Meta(ge=1, le=100)]


class DiscardDelivery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/deliveries/{delivery_id}/discard. The body is an empty object, or missing."""


class Page(Struct, frozen=True, kw_only=True):
    """The base class of pages. `next` is the value for `?after=`. It is absent on the last page."""

    next: str | UnsetType = UNSET


class TaskPage(Page, frozen=True, kw_only=True):
    """GET /v1/tasks, first the task that has been in its state longest."""

    tasks: list[TaskSummary]


class QueuePage(Page, frozen=True, kw_only=True):
    """GET /v1/queues."""

    queues: list[Queue]


class SubscriptionPage(Page, frozen=True, kw_only=True):
    """GET /v1/subscriptions."""

    subscriptions: list[Subscription]
    keys: dict[Id, str] | UnsetType = UNSET
    """The operation key with which each was created, by its id. Missing without subscriptions."""


class DeliveryPage(Page, frozen=True, kw_only=True):
    """GET /v1/subscriptions/{subscription_id}/deliveries."""

    deliveries: list[DeliveryRecord]


class RemovedTask(Struct, frozen=True, gc=False, kw_only=True):
    """The task that an operation key had before retention removed it.

    It has `succeeded` if it or a retry did, and nobody has discarded that result. `same_payload` says that it had the
    queue, the handler and the payload of this request.
    """

    task_id: Id
    succeeded: bool
    same_payload: bool


class ErrorBody(Struct, frozen=True, gc=False, kw_only=True):
    """The body of every error response. `request_id` is also in the server's log.

    TASK_REMOVED comes with `removed`, unless the key is that of a schedule's own task.
    """

    code: str
    message: str
    request_id: str
    removed: RemovedTask | UnsetType = UNSET


def to_json(value: Any) -> bytes:
    """Return the JSON of a response. `Raw` members are inserted unchanged."""
    return msgspec.json.encode(value)
