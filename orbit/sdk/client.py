"""The client for Orbit's HTTP interface."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from functools import partial
from types import TracebackType
from typing import Self

from msgspec import UNSET, UnsetType

from orbit import tracing
from orbit.protocol.http.acknowledged import AcknowledgedPage, Checkpoint
from orbit.protocol.http.causes import TaskCauses
from orbit.protocol.http.celery import CeleryHistory
from orbit.protocol.http.changes import BindSubscription, SetWindow
from orbit.protocol.http.closing import CloseSubscription, Closing
from orbit.protocol.http.due import DueTasks
from orbit.protocol.http.failures import Failures, FailuresRetried, RetryFailures
from orbit.protocol.http.history import AttemptPage, AuditPage, EventPage
from orbit.protocol.http.permissions import Permissions
from orbit.protocol.http.removal import ForgetKeys, KeysForgotten, RemovalStatus, RemoveTasks, TasksRemoved
from orbit.protocol.http.replay import (
    EndGap,
    EventTexts,
    ReadEvents,
    RecordedEvents,
    RecordEvents,
    RemovedEvents,
    ReplayPage,
    ReplaySource,
)
from orbit.protocol.http.tasks import (
    CreateSubscription,
    DeliveryPage,
    DeliveryRecord,
    DeliveryState,
    GrantAttempts,
    PauseQueue,
    Queue,
    QueueLimits,
    QueuePage,
    ResolveTask,
    ResumeQueue,
    SubmitTask,
    Subscription,
    SubscriptionPage,
    Task,
    TaskAccepted,
    TaskPage,
    TaskState,
)
from orbit.protocol.http.workers import WorkerList
from orbit.protocol.json.values import format_time, new_id
from orbit.protocol.keys import random_key
from orbit.protocol.limits import Limits
from orbit.runtime.settings import Environment, SettingsError
from orbit.sdk.errors import HTTPError, InvalidConfiguration
from orbit.sdk.handle import TaskHandle
from orbit.sdk.http.access import Access
from orbit.sdk.http.credentials import Credentials
from orbit.sdk.http.endpoint import Endpoint
from orbit.sdk.http.paths import checked_id, path_of, query_of
from orbit.sdk.http.tasks import Keyed, SubmitResult, TaskCalls
from orbit.sdk.http.transport import HTTP, Transport, check_operation_key
from orbit.sdk.http.waiting import TaskWaits, patiently
from orbit.sdk.schedules import ScheduleMethods
from orbit.sdk.session.channel import Channel
from orbit.sdk.submission import earlier_form, seconds, send_either, task_of
from orbit.sdk.worker.connection import WorkerConnection, WorkerRegistration

_task = partial(path_of, "task")
_queue = partial(path_of, "queue")
_subscription = partial(path_of, "subscription")


def new_operation_key() -> str:
    """Create the key for one operation. Store it with the arguments, and use the same key to repeat the call.

    You can also use any other unique text that you already have for the operation, such as the number of an order.
    """
    return new_id()


class OrbitClient(ScheduleMethods):
    """A client for one Orbit and one queue. Use it in one event loop: `async with OrbitClient(url, credentials)`.

    Only `submit`, its TaskHandle and `schedule` repeat calls by themselves. Elsewhere, the caller decides: if
    `outcome_unknown` of a TransportError or HTTPError is true, the call may have been carried out. A call that changes
    something has an operation key as its first argument, or is safe to repeat without one. Create the key once for each
    operation, outside any retry loop, and store it with the arguments.
    Orbit answers a repeated key with the first outcome. With other arguments, the same key gives
    IDEMPOTENCY_CONFLICT.

    Calls of `submit_task` that come at the same time share requests, and so do calls of `get_task`. Each
    gets its own result, as if it had been sent alone.

    All methods raise HTTPError, TransportError and InvalidRequest. If a call is cancelled, its outcome is unknown, and
    no resources stay open. Ids are 32 hexadecimal digits.

    If the credentials come from a file, and somebody replaces it, the client uses the new ones without a restart.
    """

    def __init__(
        self,
        url: str,
        credentials: Credentials,
        *,
        limits: Limits | None = None,
        tls: ssl.SSLContext | None = None,
        transport: Transport | None = None,
        on_behalf_of: str | None = None,
    ) -> None:
        """Check the arguments. Opens no connection yet. Raises InvalidConfiguration.

        `tls` replaces the system's certificate authorities, and must verify certificates. Tests can pass a `transport`
        that is used for HTTP requests instead of the network. `on_behalf_of` names a person for the audit, which notes
        the first 255 characters as `by`, beside the credential.
        """
        if not isinstance(on_behalf_of, str | None):
            raise InvalidConfiguration(f"on_behalf_of: must be a str, not {type(on_behalf_of).__name__}")
        self.limits = limits or Limits()
        self._endpoint = Endpoint.parse(url)
        self._access = Access(self._endpoint, credentials, tls)
        self._dialled = credentials.token
        self._http = HTTP(self._access, limits=self.limits, transport=transport, on_behalf_of=on_behalf_of)
        self._tasks = TaskCalls(self._http, self.limits)
        self._waits = TaskWaits(self._http, self._tasks, self.limits)

    @classmethod
    def from_environment(cls, variables: Mapping[str, str], *, limits: Limits | None = None) -> Self:
        """Build a client from ORBIT_URL and the variables of `Credentials.from_environment`.

        Raises InvalidConfiguration, which names the variable.
        """
        try:
            url = Environment(variables).text("ORBIT_URL")
        except SettingsError as error:
            raise InvalidConfiguration(str(error)) from None
        Endpoint.parse(url, source="ORBIT_URL")
        return cls(url, Credentials.from_environment(variables), limits=limits)

    @property
    def credentials(self) -> Credentials:
        """The current credentials."""
        return self._access.credentials

    def __repr__(self) -> str:
        return f"OrbitClient({self._endpoint.base_url!r}, {self.credentials!r})"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all HTTP connections. Calls in progress fail. Closing twice does no harm."""
        await self._http.close()
        await self._tasks.close()

    async def submit(
        self,
        handler: str,
        payload: object,
        *,
        key: str | None = None,
        labels: dict[str, str] | None = None,
        version: str = "v1",
        payload_version: str = "v1",
        max_attempts: int = 1,
        idempotent: bool = False,
        priority: int = 0,
        concurrency_key: str | None = None,
        timeout_s: float | timedelta | UnsetType | None = UNSET,
        attempt_timeout_s: float | timedelta | None = 300,
        retry_delay_s: float | timedelta | None = None,
        retry_max_delay_s: float | timedelta | None = None,
        delay_s: float | timedelta | None = 0,
        not_before: datetime | None = None,
        patience_s: float | timedelta = 30,
    ) -> TaskHandle:
        """Submit a task to the credentials' queue. Return a handle to wait for its result.

        `payload` is a Pydantic model or whatever msgspec can write. `key` is the operation key, such as the id of an
        order. Safe to repeat with the same key and arguments, also from another process: this gives the same task.
        Without a key, each call creates a task. `idempotent` says that it is safe to run the task twice, so
        Orbit retries it if its effect is unknown, up to `max_attempts`. `submit_task` has more options.

        A key stays taken when retention removes its task. If that task had this payload and has succeeded, you get its
        handle, whose methods raise HTTPError NOT_FOUND. Otherwise, this raises HTTPError TASK_REMOVED.

        The task's events carry the key and the `labels`: at most 8 names, each with a text of at most 128 characters.
        `delay_s` or `not_before` (with a time zone) lets the task start later. `timeout_s` counts from then. Each
        duration is a number of seconds or a timedelta.

        The wait between attempts doubles from `retry_delay_s` (1) to `retry_max_delay_s` (60), less a random part of up
        to half. `timeout_s` is by default an hour, or more if one attempt needs more. If you give a wait, it also grows
        to hold all attempts and waits. A time limit of None is the longest that Orbit allows.

        If Orbit does not answer, or refuses for the moment, this submits again with the same key, for at most
        `patience_s` seconds. Then, and for permanent refusals, it raises the exceptions of `submit_task`.
        """
        name = random_key() if key is None else key
        task = task_of(
            self.credentials.queue_id,
            handler,
            payload,
            limits=self.limits,
            labels=labels,
            version=version,
            payload_version=payload_version,
            max_attempts=max_attempts,
            idempotent=idempotent,
            priority=priority,
            concurrency_key=concurrency_key,
            timeout_s=timeout_s,
            attempt_timeout_s=attempt_timeout_s,
            retry_delay_s=retry_delay_s,
            retry_max_delay_s=retry_max_delay_s,
            delay_s=delay_s,
            not_before=not_before,
        )
        self._tasks.warn_of_single_attempt(task)
        earlier = earlier_form(task) if timeout_s is UNSET else None
        send = partial(send_either, partial(self._tasks.submit, name), task, earlier)
        with tracing.submission(task.queue_id, handler):
            try:
                accepted = await patiently(send, seconds(patience_s, "patience_s"))
            except HTTPError as error:
                if error.removed is None or not (error.removed.succeeded and error.removed.same_payload):
                    raise
                return self._handle(error.removed.task_id, created=False)
        return self._handle(accepted.task.task_id, accepted.created)

    def task(self, task_id: str) -> TaskHandle:
        """Return a handle for a task that was submitted earlier. Sends nothing. Raises InvalidRequest."""
        return self._handle(checked_id(task_id, "task_id"), None)

    def _handle(self, task_id: str, created: bool | None) -> TaskHandle:
        return TaskHandle(
            task_id, created, read=self._tasks.get, cancel=self._tasks.cancel, until_over=self._waits.until_over
        )

    async def submit_task(self, operation_key: str, task: SubmitTask, /) -> TaskAccepted:
        """Submit a task. Safe to repeat with the same key and task; `created` is then false.

        Once retention has removed the key's task, this raises HTTPError TASK_REMOVED, with the facts in `removed`.
        """
        with tracing.submission(task.queue_id, task.handler):
            return await self._tasks.submit(operation_key, task)

    async def submit_many(self, tasks: Iterable[Keyed], /) -> list[SubmitResult]:
        """Submit any number of tasks, each with its operation key. Return one result for each, in the same order.

        A result is a TaskSubmitted, or the exception that `submit_task` would have raised. A refused task does not
        affect the others. Tasks are sent in requests of up to 500, one after the other. If one request gets no answer,
        the rest is not sent. Safe to repeat with the same keys and tasks, after a cancellation, too.
        """
        with tracing.submission(self.credentials.queue_id):
            return await self._tasks.submit_many(tasks)

    async def list_tasks(
        self, state: TaskState, *, after: str | None = None, limit: int | None = None, since: datetime | None = None
    ) -> TaskPage:
        """Return one page of the application's tasks in one state, first the longest in this state. Safe to repeat.

        `after` is the `next` of the previous page. It stays valid if the tasks of that page change their state. `since`
        leaves out those that have got the state earlier.
        """
        query = query_of(state=state, after=after, limit=limit, since=None if since is None else format_time(since))
        return await self._tasks.page(query)

    async def list_task_causes(self) -> TaskCauses:
        """Count the tasks that need review or have failed, by task type and cause. Safe to repeat."""
        return await self._tasks.causes()

    async def find_tasks(
        self, key: str, *, state: TaskState | None = None, after: str | None = None, limit: int | None = None
    ) -> TaskPage:
        """Return one page of the task with this operation key and its manual retries, oldest first. Safe to repeat."""
        query = query_of(key=check_operation_key(key), state=state, after=after, limit=limit)
        return await self._tasks.page(query)

    async def get_celery_history(self, celery_id: str) -> CeleryHistory:
        """Return the tasks with one id of Celery, with their call and their last exception. Safe to repeat."""
        return await self._http.call("GET", "/v1/celery-history", CeleryHistory, query=query_of(id=celery_id))

    async def count_due_tasks(self) -> DueTasks:
        """Count the tasks that a worker could take now, by task type and versions. Safe to repeat."""
        return await self._http.call("GET", "/v1/due-tasks", DueTasks)

    async def get_task(self, task_id: str) -> Task:
        """Return the current state of a task. Safe to repeat."""
        return await self._tasks.get(checked_id(task_id, "task_id"))

    async def list_attempts(self, task_id: str, *, after: str | None = None, limit: int | None = None) -> AttemptPage:
        """Return one page of a task's attempts with their results and late reports, oldest first. Safe to repeat."""
        query = query_of(after=after, limit=limit)
        return await self._http.call("GET", f"{_task(task_id)}/attempts", AttemptPage, query=query)

    async def list_events(self, task_id: str, *, after: str | None = None, limit: int | None = None) -> EventPage:
        """Return one page of a task's events by version. Use `Event.parse` to read them. Safe to repeat."""
        query = query_of(after=after, limit=limit)
        return await self._http.call("GET", f"{_task(task_id)}/events", EventPage, query=query)

    async def list_audit(self, task_id: str, *, after: str | None = None, limit: int | None = None) -> AuditPage:
        """Return one page of the manual changes to a task with their evidence, oldest first. Safe to repeat."""
        query = query_of(after=after, limit=limit)
        return await self._http.call("GET", f"{_task(task_id)}/audit", AuditPage, query=query)

    async def cancel_task(self, task_id: str, *, only_unstarted: bool = False) -> Task:
        """Cancel a task. If it is running, its worker is asked to stop, and `cancel_requested_at` is set.

        Safe to repeat: later calls only return the current state of the task. With `only_unstarted`, a task that runs
        or is over is refused with STATE_CONFLICT, also after this call has cancelled it.
        """
        return await self._tasks.cancel(checked_id(task_id, "task_id"), only_unstarted=only_unstarted)

    async def resolve_task(self, operation_key: str, task_id: str, resolution: ResolveTask, /) -> Task:
        """Record the outcome of a task that needs review. Safe to repeat with the same key and content."""
        path = f"{_task(task_id)}/resolve"
        return await self._http.call("POST", path, Task, body=resolution, operation_key=operation_key)

    async def retry_task(self, operation_key: str, task_id: str, /) -> TaskAccepted:
        """Run a task again, as a new task. Safe to repeat with the same key.

        It is refused with STATE_CONFLICT while another retry of the same task is open or has succeeded.
        """
        path = f"{_task(task_id)}/retry"
        with tracing.submission(self.credentials.queue_id):
            return await self._http.call(
                "POST", path, TaskAccepted, operation_key=operation_key, trace=tracing.current()
            )

    async def get_permissions(self) -> Permissions:
        """Return the permissions of the credential, and the node's release. Safe to repeat."""
        return await self._http.call("GET", "/v1/permissions", Permissions)

    async def list_queues(self) -> QueuePage:
        """Return the queues that the credential is bound to. Safe to repeat."""
        return await self._http.call("GET", "/v1/queues", QueuePage)

    async def list_workers(self) -> WorkerList:
        """Return the workers of the credential's queue, and the application's queue names. Safe to repeat."""
        return await self._http.call("GET", "/v1/worker-list", WorkerList)

    async def pause_queue(self, queue_id: str, *, queue_name: str | None = None) -> Queue:
        """Give workers no more tasks from a queue. Tasks that they already have go on. Safe to repeat.

        With `queue_name`, this only pauses one of the names in `list_workers`, and refuses others as NOT_FOUND.
        """
        body = None if queue_name is None else PauseQueue(queue_name=queue_name)
        return await self._http.call("POST", f"{_queue(queue_id)}/pause", Queue, body=body)

    async def resume_queue(self, queue_id: str, *, queue_name: str | None = None) -> Queue:
        """End the pause of a whole queue, or that of one `queue_name`. Neither ends the other. Safe to repeat."""
        body = None if queue_name is None else ResumeQueue(queue_name=queue_name)
        return await self._http.call("POST", f"{_queue(queue_id)}/resume", Queue, body=body)

    async def set_queue_limits(self, queue_id: str, limits: QueueLimits) -> Queue:
        """Replace all limits of a queue. A limit that is not given is removed. Safe to repeat."""
        return await self._http.call("PUT", f"{_queue(queue_id)}/limits", Queue, body=limits)

    async def get_removal(self, queue_id: str) -> RemovalStatus:
        """Return Orbit's time, and how far the queue's old tasks are removed. Safe to repeat."""
        return await self._http.call("GET", f"{_queue(queue_id)}/removal", RemovalStatus)

    async def remove_tasks(self, queue_id: str, request: RemoveTasks) -> TasksRemoved:
        """Remove one page of a queue's old tasks for good. Safe to repeat."""
        return await self._http.call("POST", f"{_queue(queue_id)}/removal", TasksRemoved, body=request)

    async def forget_keys(self, queue_id: str, request: ForgetKeys) -> KeysForgotten:
        """Forget one key of a removed task, or a page of old ones, so that they can run again. Safe to repeat."""
        return await self._http.call("POST", f"{_queue(queue_id)}/forget-keys", KeysForgotten, body=request)

    async def create_subscription(self, operation_key: str, subscription: CreateSubscription, /) -> Subscription:
        """Create a subscription to new events. Safe to repeat with the same key and content."""
        return await self._http.call(
            "POST", "/v1/subscriptions", Subscription, body=subscription, operation_key=operation_key
        )

    async def get_subscription(self, subscription_id: str) -> Subscription:
        """Return the current state of a subscription. Safe to repeat."""
        return await self._http.call("GET", _subscription(subscription_id), Subscription)

    async def bind_subscription(self, subscription_id: str, request: BindSubscription) -> Subscription:
        """Bind a subscription to a receiver, unless it has another. Return the binding that holds. Safe to repeat."""
        return await self._http.call("POST", f"{_subscription(subscription_id)}/bind", Subscription, body=request)

    async def rebind_subscription(self, subscription_id: str, request: BindSubscription) -> Subscription:
        """Bind a subscription to a receiver, also if it has another. Safe to repeat."""
        return await self._http.call("POST", f"{_subscription(subscription_id)}/rebind", Subscription, body=request)

    async def pause_subscription(self, subscription_id: str) -> Subscription:
        """Send no more deliveries of a subscription to any consumer. New events are kept for later. Safe to repeat."""
        return await self._http.call("POST", f"{_subscription(subscription_id)}/pause", Subscription)

    async def resume_subscription(self, subscription_id: str) -> Subscription:
        """Send the deliveries of a paused subscription again. Safe to repeat."""
        return await self._http.call("POST", f"{_subscription(subscription_id)}/resume", Subscription)

    async def close_subscription(self, subscription_id: str, *, dry_run: bool = False) -> Closing:
        """End a subscription, and give up the deliveries that it has not acknowledged. Safe to repeat.

        It then gets no deliveries, keeps no task from being removed, and does not count against the namespace's limit.
        Its consumers end with SubscriptionClosed, and its operation key can create a new subscription. With `dry_run`,
        this only counts what would be given up. Only its receiver can reopen it; see `CreateSubscription`.
        """
        path = f"{_subscription(subscription_id)}/close"
        return await self._http.call("POST", path, Closing, body=CloseSubscription(dry_run=dry_run))

    async def set_subscription_window(self, subscription_id: str, window: int) -> Subscription:
        """Change how many deliveries can be in progress. Those above a smaller window go on. Safe to repeat."""
        path = f"{_subscription(subscription_id)}/window"
        return await self._http.call("PUT", path, Subscription, body=SetWindow(window=window))

    async def list_subscriptions(self) -> SubscriptionPage:
        """Return the application's subscriptions on the credential's queue, oldest first. Safe to repeat."""
        return await self._http.call("GET", "/v1/subscriptions", SubscriptionPage)

    async def list_deliveries(
        self,
        subscription_id: str,
        *,
        state: DeliveryState | None = None,
        after: str | None = None,
        limit: int | None = None,
        ids: Iterable[str] | None = None,
        event_ids: Iterable[str] | None = None,
    ) -> DeliveryPage:
        """Return one page of a subscription's deliveries, oldest first, without events and secrets. Safe to repeat.

        With `state`, only those in this state. With 1 to 100 `ids`, only those deliveries. Instead, 1 to 100
        `event_ids` select by event. `after` is the `next` of the previous page.
        """
        among = None if ids is None else ",".join(checked_id(delivery_id, "ids") for delivery_id in ids)
        events = None if event_ids is None else ",".join(checked_id(event_id, "event_ids") for event_id in event_ids)
        query = query_of(state=state, after=after, limit=limit, ids=among, event_ids=events)
        return await self._http.call("GET", f"{_subscription(subscription_id)}/deliveries", DeliveryPage, query=query)

    async def list_replay(
        self,
        subscription_id: str,
        *,
        source: ReplaySource = ReplaySource.ACKNOWLEDGED,
        since: datetime | None = None,
        task_id: str | None = None,
        after: str | None = None,
    ) -> ReplayPage:
        """Return one page of the ids of events that `read_events` can read, oldest first. Safe to repeat."""
        task_id = task_id and checked_id(task_id, "task_id")
        query = query_of(source=source, since=format_time(since) if since else None, task_id=task_id, after=after)
        return await self._http.call("GET", f"{_subscription(subscription_id)}/events", ReplayPage, query=query)

    async def read_events(self, subscription_id: str, event_ids: Iterable[str]) -> EventTexts:
        """Return the frozen texts of as many of the first events as fit into one answer. Safe to repeat."""
        path = f"{_subscription(subscription_id)}/events/read"
        return await self._http.call("POST", path, EventTexts, body=ReadEvents(event_ids=list(event_ids)))

    async def record_events(
        self,
        subscription_id: str,
        event_ids: Iterable[str],
        state: DeliveryState,
        *,
        cause: str | None = None,
        after_discard: bool = False,
    ) -> RecordedEvents:
        """Say what has become of events, without a lease. Those that have no delivery get one. Safe to repeat.

        - PENDING: they are about to be replayed. A new or missed delivery is sent if it is open after ten leases.
        - ACKED: they are stored, even if their deliveries were discarded. `cause` replaces the deliveries' own.
          `after_discard` says that the consumer had given them up before.
        - DISCARDED: they are given up, even if their deliveries were acknowledged. This needs events:manage.
        """
        body = RecordEvents(
            event_ids=list(event_ids),
            state=state,
            cause=UNSET if cause is None else cause,
            after_discard=after_discard or UNSET,
        )
        return await self._http.call(
            "POST", f"{_subscription(subscription_id)}/events/record", RecordedEvents, body=body
        )

    async def end_gap(self, subscription_id: str, number: int, *, fetched: bool | None = None) -> Subscription:
        """End the gap that `list_replay` has returned. Safe to repeat.

        With `fetched`, Orbit records whether its events were fetched or given up. Giving them up needs events:manage,
        and discards the deliveries that are held for a replay.
        """
        path = f"{_subscription(subscription_id)}/gap/end"
        body = EndGap(number=number, fetched=UNSET if fetched is None else fetched)
        return await self._http.call("POST", path, Subscription, body=body)

    async def list_removed(self, subscription_id: str) -> RemovedEvents:
        """Return the last acknowledged events that retention has removed. Safe to repeat."""
        return await self._http.call("GET", f"{_subscription(subscription_id)}/removed", RemovedEvents)

    async def list_acknowledged(self, subscription_id: str, since: Checkpoint | None = None) -> AcknowledgedPage:
        """Return one page of the events acknowledged `since` an earlier `checkpoint` or `next`. Safe to repeat."""
        path = f"{_subscription(subscription_id)}/acknowledged"
        return await self._http.call("POST", path, AcknowledgedPage, body=since or Checkpoint())

    async def list_failures(self, subscription_id: str) -> Failures:
        """Count the unfinished deliveries that were released with a cause, by cause. Safe to repeat."""
        return await self._http.call("GET", f"{_subscription(subscription_id)}/failures", Failures)

    async def retry_failed(self, subscription_id: str, *, cause: str | None = None, keep_cause: bool = False) -> int:
        """Make the waiting failures due now, all or those of one cause. Return their number. Safe to repeat.

        Each gets back the attempt that its last failure used, and loses its cause. This leaves out deliveries that a
        consumer has right now, and EXPIRED ones, which need `grant`.

        With `keep_cause`, `list_failures` counts each until it is acknowledged, and a second call counts it again.
        """
        path, retried, after = f"{_subscription(subscription_id)}/failures/retry", 0, 0
        while True:
            body = RetryFailures(cause=UNSET if cause is None else cause, after=after, keep_cause=keep_cause or UNSET)
            page = await self._http.call("POST", path, FailuresRetried, body=body)
            retried += page.retried
            if page.next is UNSET:
                return retried
            after = page.next

    async def grant(self, operation_key: str, delivery_id: str, /, attempts: int) -> DeliveryRecord:
        """Give more attempts to a delivery that is not acknowledged or discarded. Safe to repeat with the same key."""
        path = f"/v1/deliveries/{checked_id(delivery_id, 'delivery_id')}/grant"
        body = GrantAttempts(attempts=attempts)
        return await self._http.call("POST", path, DeliveryRecord, body=body, operation_key=operation_key)

    async def discard_delivery(self, delivery_id: str) -> DeliveryRecord:
        """Give up a delivery that is EXPIRED, or that waits after a release with a delay. Safe to repeat.

        It is then DISCARDED, and has no place in the window. Orbit records who did it.
        """
        path = f"/v1/deliveries/{checked_id(delivery_id, 'delivery_id')}/discard"
        return await self._http.call("POST", path, DeliveryRecord)

    async def dial_worker(self, registration: WorkerRegistration) -> WorkerConnection:
        """Open a worker's session, within eight seconds in total. The caller must close the returned connection.

        No tasks are assigned before the first `capacity` is confirmed, so `resume` earlier attempts first. Cancelling
        is safe and leaves no connection open.

        Raises HTTPError if the upgrade is refused, WorkerError if the hello is refused, WorkerProtocolError if the
        other side does not support `pulse.worker.v1`, TransportError if there is no connection, WorkerDisconnected or
        WorkerTimeout if it ends before the welcome, NodeTooOld if the node has an earlier release than this program,
        and InvalidRequest for an invalid registration.
        """
        return await WorkerConnection.dial(self.open_channel, registration, self.limits)

    async def open_channel(self, path: str, subprotocol: str) -> Channel:
        """Open a WebSocket. Only for the SDK itself. Raises the same exceptions as `Channel.dial`."""
        self._access.renew()
        self._dialled = self.credentials.token
        return await Channel.dial(
            self._endpoint.websocket_url(path), self._dialled, subprotocol, limits=self.limits, tls=self._access.tls
        )

    def has_new_token(self) -> bool:
        """Whether there is another token than the one of the last WebSocket. Only for the SDK itself. Reads files."""
        return self._access.replaces(self._dialled)
