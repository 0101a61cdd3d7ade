"""The operations of the HTTP interface, with their permissions, requests and responses."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec import UNSET

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.acknowledged import AcknowledgedPage, Checkpoint
from orbit.protocol.http.changes import BindSubscription, SetWindow
from orbit.protocol.http.closing import CloseSubscription, Closing
from orbit.protocol.http.failures import Failures, FailuresRetried, RetryFailures
from orbit.protocol.http.permissions import Permission, Permissions
from orbit.protocol.http.removal import ForgetKeys, KeysForgotten, RemovalStatus, RemoveTasks, TasksRemoved
from orbit.protocol.http.tasks import (
    CreateSubscription,
    DeliveryPage,
    DeliveryRecord,
    DeliveryState,
    DiscardDelivery,
    GrantAttempts,
    PauseQueue,
    PauseSubscription,
    Queue,
    QueueLimits,
    QueuePage,
    ResumeQueue,
    ResumeSubscription,
    Subscription,
    SubscriptionPage,
)
from orbit.protocol.http.workers import WorkerList
from orbit.protocol.version import VERSION
from orbit.server.decide.subscription import DEFAULTS
from orbit.server.services import kept_keys, queues, removal
from orbit.server.services.events import acknowledged, administration, closing, failures, subscriptions
from orbit.server.services.workers.listing import list_workers
from orbit.server.web.http.endpoint import Answer, Call, Endpoint, Query
from orbit.server.web.http.paging import PAGING, place
from orbit.server.web.http.replay import REPLAY
from orbit.server.web.http.schedules import SCHEDULES
from orbit.server.web.http.tasks import TASKS

_IF_CLOSED: Final = frozenset({ErrorCode.STATE_CONFLICT})


async def _create_subscription(call: Call) -> Answer:
    assert isinstance(call.document, dict)
    # The SDK sends its own defaults for what a program omits.
    is_sdk = call.headers.get("user-agent", "").partition("/")[0] == "orbit-sdk"
    defaulted = [name for name in DEFAULTS if is_sdk or name not in call.document]
    subscription, created = await closing.create_or_reopen(
        call.platform, call.caller, call.operation_key, call.request, defaulted
    )
    return Answer(subscription, created=created)


async def _list_deliveries(call: Call) -> Answer:
    state, ids, event_ids = map(call.query.get, ("state", "ids", "event_ids"))
    page = await administration.list_page(
        call.platform, call.caller, call.id, *place(call, None), state=state, ids=ids, event_ids=event_ids
    )
    return Answer(page)


async def _set_paused(call: Call, *, paused: bool) -> Queue:
    if call.request.queue_name is UNSET:
        return await queues.set_paused(call.platform, call.caller, call.id, paused=paused)
    return await queues.set_name_paused(call.platform, call.caller, call.id, call.request.queue_name, paused=paused)


async def _permissions(call: Call) -> Permissions:
    return Permissions(permissions=sorted(call.caller.permissions), version=VERSION)


ENDPOINTS: Final = (
    *TASKS,
    Endpoint(
        method="GET",
        path="/v1/permissions",
        name="getPermissions",
        summary="List the permissions of the credential, and name the node's release.",
        permission=None,
        handler=_permissions,
        response=Permissions,
    ),
    Endpoint(
        method="GET",
        path="/v1/queues",
        name="listQueues",
        summary="List the queues that the credential gives access to.",
        permission=None,
        handler=lambda call: queues.list_queues(call.platform, call.caller),
        response=QueuePage,
    ),
    Endpoint(
        method="GET",
        path="/v1/worker-list",
        name="listWorkers",
        summary="List the workers of the credential's queue, and the application's queue names.",
        description=(
            "A worker stays listed until it has drained, or for 45 s after its last heartbeat. Its `name` is Celery's"
            " node name, or `host:pid`. The list has up to 1,000 workers and 768 KiB; their tasks are dropped first."
        ),
        permission=Permission.TASKS_READ,
        handler=lambda call: list_workers(call.platform, call.caller),
        response=WorkerList,
    ),
    Endpoint(
        method="POST",
        path="/v1/queues/{queue_id}/pause",
        name="pauseQueue",
        summary="Give workers no more tasks from this queue, or one of its names. Those that they have go on.",
        permission=Permission.QUEUES_MANAGE,
        handler=partial(_set_paused, paused=True),
        request=PauseQueue,
        may_lack_body=True,
        response=Queue,
    ),
    Endpoint(
        method="POST",
        path="/v1/queues/{queue_id}/resume",
        name="resumeQueue",
        summary="Give workers tasks from this queue, or one of its names, again.",
        permission=Permission.QUEUES_MANAGE,
        handler=partial(_set_paused, paused=False),
        request=ResumeQueue,
        may_lack_body=True,
        response=Queue,
    ),
    Endpoint(
        method="PUT",
        path="/v1/queues/{queue_id}/limits",
        name="limitQueue",
        summary="Replace all limits of the queue. A limit that is not given is removed.",
        permission=Permission.QUEUES_MANAGE,
        handler=lambda call: queues.set_limits(call.platform, call.caller, call.id, call.request),
        request=QueueLimits,
        response=Queue,
    ),
    Endpoint(
        method="GET",
        path="/v1/queues/{queue_id}/removal",
        name="getRemoval",
        summary="Show Orbit's time, and how far the queue's old tasks are removed.",
        permission=Permission.QUEUES_MANAGE,
        handler=lambda call: removal.status(call.platform, call.caller, call.id),
        response=RemovalStatus,
    ),
    Endpoint(
        method="POST",
        path="/v1/queues/{queue_id}/removal",
        name="removeTasks",
        summary="Remove one page of the queue's old tasks for good.",
        description=(
            "It covers the tasks of all applications. Orbit does not remember the cutoffs. Compute them from `now` in"
            " the answer to GET, and not from your own clock."
        ),
        permission=Permission.QUEUES_MANAGE,
        handler=lambda call: removal.remove(call.platform, call.caller, call.id, call.request),
        request=RemoveTasks,
        response=TasksRemoved,
    ),
    Endpoint(
        method="POST",
        path="/v1/queues/{queue_id}/forget-keys",
        name="forgetKeys",
        summary="Forget operation keys of the queue's removed tasks, so that they can create tasks again.",
        permission=Permission.QUEUES_MANAGE,
        handler=lambda call: kept_keys.forget(call.platform, call.caller, call.id, call.request),
        request=ForgetKeys,
        response=KeysForgotten,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions",
        name="createSubscription",
        summary="Subscribe to new events of a queue.",
        permission=Permission.EVENTS_MANAGE,
        handler=_create_subscription,
        request=CreateSubscription,
        response=Subscription,
        keyed=True,
        creates=True,
        errors=frozenset({ErrorCode.NOT_FOUND, ErrorCode.RESOURCE_EXHAUSTED}),
    ),
    Endpoint(
        method="GET",
        path="/v1/subscriptions",
        name="listSubscriptions",
        summary="List the application's subscriptions on the credential's queue, oldest first.",
        permission=Permission.EVENTS_READ,
        handler=lambda call: subscriptions.list_subscriptions(call.platform, call.caller),
        response=SubscriptionPage,
    ),
    Endpoint(
        method="GET",
        path="/v1/subscriptions/{subscription_id}",
        name="getSubscription",
        summary="Read the current state of a subscription.",
        permission=Permission.EVENTS_READ,
        handler=lambda call: subscriptions.get(call.platform, call.caller, call.id),
        response=Subscription,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/bind",
        name="bindSubscription",
        summary="Bind a subscription to a receiver, unless it has another. Return the binding that holds.",
        permission=Permission.EVENTS_CONSUME,
        handler=lambda call: subscriptions.bind(
            call.platform, call.caller, call.id, call.request.binding(), force=False
        ),
        request=BindSubscription,
        response=Subscription,
        errors=_IF_CLOSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/rebind",
        name="rebindSubscription",
        summary="Bind a subscription to a receiver, also if it has another.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: subscriptions.bind(
            call.platform, call.caller, call.id, call.request.binding(), force=True
        ),
        request=BindSubscription,
        response=Subscription,
        errors=_IF_CLOSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/pause",
        name="pauseSubscription",
        summary="Send consumers no more deliveries. New events are kept for later.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: subscriptions.set_enabled(call.platform, call.caller, call.id, enabled=False),
        request=PauseSubscription,
        response=Subscription,
        errors=_IF_CLOSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/resume",
        name="resumeSubscription",
        summary="Send deliveries again, including those kept during the pause.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: subscriptions.set_enabled(call.platform, call.caller, call.id, enabled=True),
        request=ResumeSubscription,
        response=Subscription,
        errors=_IF_CLOSED,
    ),
    Endpoint(
        method="PUT",
        path="/v1/subscriptions/{subscription_id}/window",
        name="setSubscriptionWindow",
        summary="Change the window. Deliveries in progress go on, also if they no longer fit.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: subscriptions.set_window(call.platform, call.caller, call.id, call.request.window),
        request=SetWindow,
        response=Subscription,
        errors=_IF_CLOSED,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/close",
        name="closeSubscription",
        summary="End a subscription, and give up the deliveries that it has not acknowledged.",
        description="It counts up to 500,000 deliveries. The SDK's `close_subscription` describes the effects.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: closing.close(call.platform, call.caller, call.id, dry_run=call.request.dry_run),
        request=CloseSubscription,
        response=Closing,
    ),
    Endpoint(
        method="GET",
        path="/v1/subscriptions/{subscription_id}/deliveries",
        name="listDeliveries",
        summary="List a subscription's deliveries, oldest first.",
        permission=Permission.EVENTS_READ,
        handler=_list_deliveries,
        response=DeliveryPage,
        query=(
            Query.choice("state", DeliveryState, "Only deliveries in this state. By default all."),
            Query.ids("ids", 100, "Only deliveries with these ids, which are separated by commas."),
            Query.ids("event_ids", 100, "Instead of `ids`: only the deliveries of these events."),
            *PAGING,
        ),
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/acknowledged",
        name="listAcknowledged",
        summary="List the ids of the events that were acknowledged since a checkpoint.",
        description=(
            "Acknowledgements arrive out of order, so the checkpoint tracks up to 3,000 open deliveries."
            " Acknowledgements of any others are only listed once at most 1,500 are open, and all later ones are then"
            " repeated."
        ),
        permission=Permission.EVENTS_READ,
        handler=lambda call: acknowledged.list_page(call.platform, call.caller, call.id, call.request),
        request=Checkpoint,
        response=AcknowledgedPage,
    ),
    Endpoint(
        method="GET",
        path="/v1/subscriptions/{subscription_id}/failures",
        name="listFailures",
        summary="Count the unfinished deliveries that consumers have released with a cause, by cause.",
        description="It lists 100 causes, from 50,000 deliveries.",
        permission=Permission.EVENTS_READ,
        handler=lambda call: failures.count(call.platform, call.caller, call.id),
        response=Failures,
    ),
    Endpoint(
        method="POST",
        path="/v1/subscriptions/{subscription_id}/failures/retry",
        name="retryFailures",
        summary="Make the waiting failures due now, all or those of one cause. This try uses no attempt.",
        description="A page has 1,000 deliveries. The SDK's `retry_failed` describes the rules.",
        permission=Permission.EVENTS_CONSUME,
        instead=Permission.EVENTS_MANAGE,
        handler=lambda call: failures.retry(call.platform, call.caller, call.id, call.request),
        request=RetryFailures,
        response=FailuresRetried,
    ),
    Endpoint(
        method="POST",
        path="/v1/deliveries/{delivery_id}/grant",
        name="grantAttempts",
        summary="Give a delivery more attempts. An EXPIRED delivery is sent again.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: administration.grant(
            call.platform, call.caller, call.operation_key, call.id, call.request
        ),
        request=GrantAttempts,
        response=DeliveryRecord,
        keyed=True,
        errors=frozenset({ErrorCode.STATE_CONFLICT}),
    ),
    Endpoint(
        method="POST",
        path="/v1/deliveries/{delivery_id}/discard",
        name="discardDelivery",
        summary="Give up a delivery that is EXPIRED or waits for a retry. It is then DISCARDED.",
        permission=Permission.EVENTS_MANAGE,
        handler=lambda call: administration.discard(call.platform, call.caller, call.id),
        request=DiscardDelivery,
        response=DeliveryRecord,
        errors=frozenset({ErrorCode.STATE_CONFLICT}),
    ),
    *REPLAY,
    *SCHEDULES,
)
"""All operations of the interface."""
