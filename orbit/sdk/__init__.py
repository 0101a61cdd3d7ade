"""The Python SDK of Orbit. Producers, consumers and workers only need to import this package.

    async with OrbitClient.from_environment(os.environ) as client:
        task = await client.submit("text.normalize", {"text": "hello"}, key="order-4711", max_attempts=3)
        print(await task.result(timeout=60))

        consumer = EventConsumer(client, subscription_id, handler)
        await consumer.run()

    runner = WorkerRunner(concurrency=4)     # a worker that runs your task functions
    client.dial_worker(registration)         # WorkerConnection: direct access to the worker protocol

It needs no database driver and nothing from the server. docs/reference/sdk.md explains the guarantees.

client, sync          the HTTP client, with and without asyncio
handle                waits for a submitted task, or cancels it
submission            builds a task from the arguments of `submit` and `schedule`
schedules, timing     the client's methods for schedules, and the check of their times
dashboard, task_ids   private queries for our pages and commands
events/               `EventConsumer`
runner/               `WorkerRunner`
worker/               `WorkerConnection`
session/              what both WebSocket protocols share
http/                 URLs, credentials and HTTP connections
usercode/             what users' functions may be, return and raise
greenlets             runs event loops under gevent
version               refuses a node of an earlier release
errors                all exceptions
testing/              tools to test task functions and workers
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.exports import lazy_exports

if TYPE_CHECKING:
    from orbit.network.trust import ClientCertificate
    from orbit.protocol.errors import ErrorCode, InvalidJSON, InvalidValue
    from orbit.protocol.events.event import RESULT_EVENT_TYPES, Event
    from orbit.protocol.http.acknowledged import AcknowledgedPage, Checkpoint
    from orbit.protocol.http.batch import EarlierTask, TaskSubmitted
    from orbit.protocol.http.causes import TaskCause, TaskCauses
    from orbit.protocol.http.celery import CeleryCall, CeleryFailure, CeleryHistory
    from orbit.protocol.http.changes import BindSubscription
    from orbit.protocol.http.closing import Closing
    from orbit.protocol.http.due import DueCount, DueTasks
    from orbit.protocol.http.failures import FailureGroup, Failures
    from orbit.protocol.http.history import AttemptPage, AttemptRecord, AuditEntry, AuditPage, EventPage, EvidenceRecord
    from orbit.protocol.http.permissions import Permissions
    from orbit.protocol.http.removal import ForgetKeys, KeysForgotten, RemovalStatus, RemoveTasks, TasksRemoved
    from orbit.protocol.http.replay import (
        EventTexts,
        Gap,
        RecordedEvents,
        RemovedEvents,
        ReplayEntry,
        ReplayPage,
        ReplaySource,
    )
    from orbit.protocol.http.schedules import (
        CatchUp,
        DeclareSchedule,
        Overlap,
        Schedule,
        ScheduleDeleted,
        SchedulePage,
        ScheduleSummary,
        Skipped,
        TaskTemplate,
    )
    from orbit.protocol.http.tasks import (
        Binding,
        CreateSubscription,
        DeliveryPage,
        DeliveryRecord,
        DeliveryState,
        EventType,
        Queue,
        QueueLimits,
        QueuePage,
        ReceiverIdentity,
        RecoverySafety,
        RemovedTask,
        Resolution,
        ResolveTask,
        RetryPolicy,
        SubmitTask,
        Subscription,
        SubscriptionPage,
        Task,
        TaskAccepted,
        TaskOutline,
        TaskPage,
        TaskRetryPolicy,
        TaskState,
        TaskSummary,
        Uncommitted,
    )
    from orbit.protocol.http.workers import TaskKind, WorkerList, WorkerRecord
    from orbit.protocol.json.values import Secret
    from orbit.protocol.limits import Limits
    from orbit.protocol.trace import TraceContext
    from orbit.protocol.worker.assignment import AssignedTask, Assignment, Cancellation
    from orbit.protocol.worker.attempt import (
        Attempt,
        AttemptState,
        Disposition,
        Finish,
        Lease,
        Operation,
        Outcome,
        Receipt,
    )
    from orbit.protocol.worker.frames import Capability, Welcome
    from orbit.sdk.client import OrbitClient, new_operation_key
    from orbit.sdk.errors import (
        Disconnected,
        DuplicateMessage,
        HTTPError,
        InvalidConfiguration,
        InvalidRequest,
        InvalidResponse,
        NoAnswer,
        NodeTooOld,
        NotSent,
        OrbitError,
        ProtocolMismatch,
        ProxyError,
        Refused,
        SessionRefused,
        SubscriptionClosed,
        TaskNotSucceeded,
        TransportError,
        Unavailable,
        UnexpectedResult,
        WorkerBackpressure,
        WorkerBusy,
        WorkerClosed,
        WorkerDisconnected,
        WorkerError,
        WorkerProtocolError,
        WorkerTimeout,
        WrongQueue,
    )
    from orbit.sdk.events.book import ConsumerCounts
    from orbit.sdk.events.consumer import EventConsumer
    from orbit.sdk.events.handling import Delivery, Handler, InvalidDelivery, RetryLater
    from orbit.sdk.handle import TaskHandle
    from orbit.sdk.http.credentials import Credentials
    from orbit.sdk.http.tasks import SubmitResult
    from orbit.sdk.runner.counts import RunnerCounts
    from orbit.sdk.runner.handlers import (
        Cancelled,
        StopReason,
        TaskContext,
        WorkerCancelled,
        WorkerFailure,
        WorkerInterrupted,
    )
    from orbit.sdk.runner.health import Health
    from orbit.sdk.runner.service import WorkerRunner
    from orbit.sdk.schedules import Occurrence
    from orbit.sdk.session.supervise import Timing
    from orbit.sdk.worker.connection import (
        WorkerConnection,
        WorkerRegistration,
        new_worker_message_id,
        new_worker_registration,
    )
    from orbit.sdk.worker.lease import StartedTask, WorkerLease, WorkerResult
else:
    # A module that only needs WorkerFailure must not wait for the HTTP client and the WebSockets.
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit.network.trust": "ClientCertificate",
            "orbit.protocol.errors": "ErrorCode InvalidJSON InvalidValue",
            "orbit.protocol.events.event": "RESULT_EVENT_TYPES Event",
            "orbit.protocol.http.acknowledged": "AcknowledgedPage Checkpoint",
            "orbit.protocol.http.batch": "EarlierTask TaskSubmitted",
            "orbit.protocol.http.causes": "TaskCause TaskCauses",
            "orbit.protocol.http.celery": "CeleryCall CeleryFailure CeleryHistory",
            "orbit.protocol.http.due": "DueCount DueTasks",
            "orbit.protocol.http.changes": "BindSubscription",
            "orbit.protocol.http.closing": "Closing",
            "orbit.protocol.http.failures": "FailureGroup Failures",
            "orbit.protocol.http.history": "AttemptPage AttemptRecord AuditEntry AuditPage EventPage EvidenceRecord",
            "orbit.protocol.http.permissions": "Permissions",
            "orbit.protocol.http.removal": "ForgetKeys KeysForgotten RemovalStatus RemoveTasks TasksRemoved",
            "orbit.protocol.http.replay": (
                "EventTexts Gap RecordedEvents RemovedEvents ReplayEntry ReplayPage ReplaySource"
            ),
            "orbit.protocol.http.schedules": (
                "CatchUp DeclareSchedule Overlap Schedule ScheduleDeleted SchedulePage ScheduleSummary Skipped"
                " TaskTemplate"
            ),
            "orbit.protocol.http.tasks": (
                "Binding CreateSubscription DeliveryPage DeliveryRecord DeliveryState EventType Queue QueueLimits"
                " QueuePage ReceiverIdentity RecoverySafety Resolution ResolveTask RetryPolicy SubmitTask Subscription"
                " SubscriptionPage Task TaskAccepted TaskOutline TaskPage TaskRetryPolicy TaskState TaskSummary"
                " RemovedTask Uncommitted"
            ),
            "orbit.protocol.http.workers": "TaskKind WorkerList WorkerRecord",
            "orbit.protocol.json.values": "Secret",
            "orbit.protocol.limits": "Limits",
            "orbit.protocol.trace": "TraceContext",
            "orbit.protocol.worker.assignment": "AssignedTask Assignment Cancellation",
            "orbit.protocol.worker.attempt": "Attempt AttemptState Disposition Finish Lease Operation Outcome Receipt",
            "orbit.protocol.worker.frames": "Capability Welcome",
            "orbit.sdk.client": "OrbitClient new_operation_key",
            "orbit.sdk.errors": (
                "Disconnected DuplicateMessage HTTPError InvalidConfiguration InvalidRequest InvalidResponse NoAnswer"
                " NodeTooOld NotSent OrbitError ProtocolMismatch ProxyError Refused SessionRefused TaskNotSucceeded"
                " TransportError Unavailable UnexpectedResult WorkerBackpressure WorkerBusy WorkerClosed"
                " WorkerDisconnected WorkerError WorkerProtocolError WorkerTimeout WrongQueue SubscriptionClosed"
            ),
            "orbit.sdk.events.book": "ConsumerCounts",
            "orbit.sdk.events.consumer": "EventConsumer",
            "orbit.sdk.events.handling": "Delivery Handler InvalidDelivery RetryLater",
            "orbit.sdk.handle": "TaskHandle",
            "orbit.sdk.http.credentials": "Credentials",
            "orbit.sdk.http.tasks": "SubmitResult",
            "orbit.sdk.runner.counts": "RunnerCounts",
            "orbit.sdk.runner.handlers": (
                "Cancelled StopReason TaskContext WorkerCancelled WorkerFailure WorkerInterrupted"
            ),
            "orbit.sdk.runner.health": "Health",
            "orbit.sdk.runner.service": "WorkerRunner",
            "orbit.sdk.schedules": "Occurrence",
            "orbit.sdk.session.supervise": "Timing",
            "orbit.sdk.worker.connection": (
                "WorkerConnection WorkerRegistration new_worker_message_id new_worker_registration"
            ),
            "orbit.sdk.worker.lease": "StartedTask WorkerLease WorkerResult",
        },
    )

__all__ = [
    "RESULT_EVENT_TYPES",
    "AcknowledgedPage",
    "AssignedTask",
    "Assignment",
    "Attempt",
    "AttemptPage",
    "AttemptRecord",
    "AttemptState",
    "AuditEntry",
    "AuditPage",
    "BindSubscription",
    "Binding",
    "Cancellation",
    "Cancelled",
    "Capability",
    "CatchUp",
    "CeleryCall",
    "CeleryFailure",
    "CeleryHistory",
    "Checkpoint",
    "ClientCertificate",
    "Closing",
    "ConsumerCounts",
    "CreateSubscription",
    "Credentials",
    "DeclareSchedule",
    "Delivery",
    "DeliveryPage",
    "DeliveryRecord",
    "DeliveryState",
    "Disconnected",
    "Disposition",
    "DueCount",
    "DueTasks",
    "DuplicateMessage",
    "EarlierTask",
    "ErrorCode",
    "Event",
    "EventConsumer",
    "EventPage",
    "EventTexts",
    "EventType",
    "EvidenceRecord",
    "FailureGroup",
    "Failures",
    "Finish",
    "ForgetKeys",
    "Gap",
    "HTTPError",
    "Handler",
    "Health",
    "InvalidConfiguration",
    "InvalidDelivery",
    "InvalidJSON",
    "InvalidRequest",
    "InvalidResponse",
    "InvalidValue",
    "KeysForgotten",
    "Lease",
    "Limits",
    "NoAnswer",
    "NodeTooOld",
    "NotSent",
    "Occurrence",
    "Operation",
    "OrbitClient",
    "OrbitError",
    "Outcome",
    "Overlap",
    "Permissions",
    "ProtocolMismatch",
    "ProxyError",
    "Queue",
    "QueueLimits",
    "QueuePage",
    "Receipt",
    "ReceiverIdentity",
    "RecordedEvents",
    "RecoverySafety",
    "Refused",
    "RemovalStatus",
    "RemoveTasks",
    "RemovedEvents",
    "RemovedTask",
    "ReplayEntry",
    "ReplayPage",
    "ReplaySource",
    "Resolution",
    "ResolveTask",
    "RetryLater",
    "RetryPolicy",
    "RunnerCounts",
    "Schedule",
    "ScheduleDeleted",
    "SchedulePage",
    "ScheduleSummary",
    "Secret",
    "SessionRefused",
    "Skipped",
    "StartedTask",
    "StopReason",
    "SubmitResult",
    "SubmitTask",
    "Subscription",
    "SubscriptionClosed",
    "SubscriptionPage",
    "Task",
    "TaskAccepted",
    "TaskCause",
    "TaskCauses",
    "TaskContext",
    "TaskHandle",
    "TaskKind",
    "TaskNotSucceeded",
    "TaskOutline",
    "TaskPage",
    "TaskRetryPolicy",
    "TaskState",
    "TaskSubmitted",
    "TaskSummary",
    "TaskTemplate",
    "TasksRemoved",
    "Timing",
    "TraceContext",
    "TransportError",
    "Unavailable",
    "Uncommitted",
    "UnexpectedResult",
    "Welcome",
    "WorkerBackpressure",
    "WorkerBusy",
    "WorkerCancelled",
    "WorkerClosed",
    "WorkerConnection",
    "WorkerDisconnected",
    "WorkerError",
    "WorkerFailure",
    "WorkerInterrupted",
    "WorkerLease",
    "WorkerList",
    "WorkerProtocolError",
    "WorkerRecord",
    "WorkerRegistration",
    "WorkerResult",
    "WorkerRunner",
    "WorkerTimeout",
    "WrongQueue",
    "new_operation_key",
    "new_worker_message_id",
    "new_worker_registration",
]
