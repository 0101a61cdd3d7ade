"""The ledger. Only this module writes the states of tasks, events, and new deliveries.

Each change of a task is one transaction. It writes the task's row, the event with its final text, and one PENDING
delivery for each open subscription to this type of event, including paused ones. So there is an event if and only if
the task changed, and no consumer can miss an event that is committed late. One of the deliveries can already be LEASED
to a consumer that waits; see `services.offers`.

The order of locks is: operation receipt, namespace, queue, subscription, worker instance, the queue's claim permit,
tasks, attempts, existing deliveries, permits by key, starts of a window, receipts of workers. New events and deliveries
do not block other transactions. A ledger locks its queue's row FOR SHARE, and the creation of a subscription locks this
row FOR UPDATE. So an event either gets a delivery for the subscription, or was committed before the subscription
existed. Schedules are locked directly after their queue.

On OceanBase, the ledger's lock is exclusive too, so the transactions of one queue take turns. This adds no cycle: a
transaction has one ledger, and opens it before it locks anything but a receipt.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from msgspec import UNSET
from sqlalchemy import bindparam, func, select, update

from orbit.mysql.rows import Batch, InsertRows, UpdateRows
from orbit.mysql.statement import compile_statement, compile_whole
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.events.event import RESULT_EVENT_TYPES
from orbit.protocol.http import submission
from orbit.protocol.http.tasks import OVER, DeliveryState, SubmitTask
from orbit.protocol.json import strict
from orbit.protocol.json.values import new_id
from orbit.server.decide import event
from orbit.server.decide import task as decide
from orbit.server.records.retries import find_first_task
from orbit.server.records.subscriptions import IS_OPEN, by_open_index
from orbit.server.records.tables import deliveries, events, queues, subscriptions, tasks
from orbit.server.wake import Wake, queue_key, subscription_key, task_key

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.trace import TraceContext
    from orbit.server.decide.task import Change

TaskRow = dict[str, Any]
"""A row of `tasks` by column name, with the driver's types: times in UTC without a zone, and flags as 0 or 1."""

_SEEN: Final = (
    select(
        func.json_arrayagg(
            func.json_array(
                subscriptions.c.subscription_id, subscriptions.c.event_types, subscriptions.c.attempt_budget
            )
        )
    )
    .prefix_with(by_open_index(subscriptions.name))
    .where(subscriptions.c.queue_id == queues.c.queue_id, IS_OPEN)
    .correlate(queues)
    .scalar_subquery()
)
_UNLOCKED: Final = queues.alias("unlocked")
_SEEN_COUNT: Final = (
    select(_UNLOCKED.c.subscriptions).where(_UNLOCKED.c.queue_id == bindparam("queue_id")).scalar_subquery()
)
_LOCK_QUEUE: Final = compile_statement(
    # MySQL reads the locked row when it has the lock, but the subqueries can have a snapshot from before. If a
    # subscription was created or reopened in between, the list is outdated, and the two counts differ.
    select(
        func.utc_timestamp(6),
        queues.c.concurrency_limit,
        queues.c.start_limit,
        queues.c.start_window_ms,
        queues.c.subscriptions,
        _SEEN_COUNT,
        _SEEN,
    )
    .where(queues.c.queue_id == bindparam("queue_id"))
    .with_for_update(read=True)
)
_SUBSCRIBERS: Final = compile_whole(
    select(subscriptions.c.subscription_id, subscriptions.c.event_types, subscriptions.c.attempt_budget)
    .prefix_with(by_open_index(subscriptions.name))
    .where(subscriptions.c.queue_id == bindparam("queue_id"), IS_OPEN)
)
_LOCK_TASK: Final = compile_statement(select(tasks).where(tasks.c.task_id == bindparam("task_id")).with_for_update())
_INSERT_TASKS: Final = InsertRows(tasks, [column.name for column in tasks.c if column.computed is None])
_CHANGED: Final = (
    "state",
    "version",
    "attempt_count",
    "effect_uncertain",
    "result",
    "error_code",
    "available_at",
    "cancel_requested_at",
    "updated_at",
    "completed_at",
)
_UPDATE_TASKS: Final = UpdateRows(tasks, "task_id", _CHANGED, guard="version")
_STORE_INTENT: Final = compile_statement(
    update(tasks)
    .where(tasks.c.task_id == bindparam("the_task_id"), tasks.c.cancel_requested_at.is_(None))
    .values(cancel_requested_at=bindparam("now"))
)
_INSERT_EVENTS: Final = InsertRows(events, events.c.keys())
NEEDED: Final = (
    tasks.c.task_id,
    tasks.c.version,
    tasks.c.attempt_count,
    tasks.c.retry_max_attempts,
    tasks.c.effect_uncertain,
    tasks.c.available_at,
    tasks.c.cancel_requested_at,
    tasks.c.updated_at,
    tasks.c.trace_context,
    tasks.c.handler,
    tasks.c.retry_of,
    tasks.c.operation_key,
    tasks.c.labels,
    tasks.c.outbox_row,
)
"""The columns of a task's row that `Ledger.write` needs."""
_UNLEASED: Final = {
    "state": DeliveryState.PENDING.value,
    "attempts": 0,
    "epoch": 0,
    "consumer_id": None,
    "lease_secret_sha256": None,
    "lease_until": None,
}
_INSERT_DELIVERIES: Final = InsertRows(
    deliveries, ("delivery_id", "subscription_id", "event_id", "attempt_budget", "created_at", "updated_at", *_UNLEASED)
)
DELIVERY_COLUMNS: Final = tuple(
    column.name for column in deliveries.c if column.name not in {"delivery_no", "in_window", "phase"}
)
"""All that MySQL does not fill in."""
INSERT_RECORDED: Final = InsertRows(deliveries, DELIVERY_COLUMNS)
"""For deliveries of old events that are added or renumbered; see `decide.recording`."""


@dataclass(frozen=True, slots=True)
class Subscriber:
    """The data of a subscription that the ledger needs."""

    subscription_id: str
    event_types: frozenset[str]
    attempt_budget: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTask:
    """An accepted task with its owner, its request and the trace context that came with it.

    `retry_of` is the id of the old task if this is a retry. `event_id` is the id of its first event.
    """

    task_id: str
    namespace_id: str
    application_id: str
    request: SubmitTask
    trace: TraceContext | None = None
    retry_of: str | None = None
    key: str | None = None
    event_id: str = field(default_factory=new_id)


def lock_task(task_id: str) -> BoundStatement:
    """Return the statement that locks a task's row and reads it. `locked_task` reads the answer."""
    return _LOCK_TASK, {"task_id": task_id}


def locked_task(answer: Answer) -> TaskRow | None:
    """Read the answer to `lock_task`."""
    return dict(zip(tasks.c.keys(), answer.rows[0], strict=True)) if answer.rows else None


Offer: TypeAlias = "Callable[[dict[str, Any], str, str | None], None]"
"""Gets the row of each new delivery, its event and its trace context. It may lease the delivery by changing the row."""


class Ledger:
    """The ledger of one queue in one transaction. Create it with `open`, before the transaction locks anything else.

    - `now`: the time of the database, read once, without a time zone.
    - `concurrency_limit`: the maximum number of unfinished attempts in the queue.
    - `start_limit`: the maximum number of starts, and the length of their window in milliseconds.
    - `batch`: the rows to write. They are sent together after the transaction's work has returned, with one statement
      for each table. Callers can add their own rows.

    After COMMIT, the ledger notifies those who wait for its deliveries and for the ends of its tasks.
    All methods are safe to cancel. The transaction then ends without COMMIT.
    """

    def __init__(
        self,
        tx: Transaction,
        wake: Wake,
        queue_id: str,
        now: datetime,
        subscribers: tuple[Subscriber, ...],
        *,
        limits: tuple[int | None, int | None, int | None],
        offer: Offer | None = None,
    ) -> None:
        self._tx = tx
        self.queue_id = queue_id
        self._subscribers = subscribers
        self._wake = wake
        self._woken: set[str] = set()
        wake.after(tx, self._woken)
        self._offer = offer
        self._unwritten: dict[str, TaskRow] = {}
        """The rows of new tasks, and the changes of others. They are written before COMMIT, as they are then."""
        self.batch = Batch(tx)
        self.now = now
        self.concurrency_limit = limits[0]
        self.start_limit = limits[1:]

    @classmethod
    async def open(cls, tx: Transaction, wake: Wake, queue_id: str) -> Ledger:
        """Lock the queue, so that nobody creates a subscription, and read its subscriptions. Raises ApiError
        NOT_FOUND."""
        ledger, _ = await cls.open_with(tx, wake, queue_id)
        return ledger

    @classmethod
    async def open_with(
        cls,
        tx: Transaction,
        wake: Wake,
        queue_id: str,
        *,
        before: Sequence[BoundStatement] = (),
        then: Sequence[BoundStatement] = (),
        offer: Offer | None = None,
    ) -> tuple[Ledger, list[Answer]]:
        """Like `open`, but in one round trip with other statements. Also returns their answers.

        The statements in `before` run first. The first one may find a duplicate key; this then raises DuplicateKey.
        """
        queue = {"queue_id": queue_id}
        asked = (*before, (_LOCK_QUEUE, queue), *then)
        answers = await tx.together(*asked, report_duplicate=bool(before))
        locked = answers.pop(len(before))
        if not locked.rows:
            raise ApiError(ErrorCode.NOT_FOUND, "there is no such queue")
        now, concurrency_limit, start_limit, start_window_ms, count, seen_count, seen = locked.rows[0]
        found = [] if seen is None else json.loads(seen)
        if seen_count != count:
            # Otherwise, a subscription would silently never get the event.
            found = await tx.fetch_whole(_SUBSCRIBERS, queue)
        subscribers = tuple(Subscriber(name, frozenset(types.split(" ")), budget) for name, types, budget in found)
        limits = concurrency_limit, start_limit, start_window_ms
        return cls(tx, wake, queue_id, now, subscribers, limits=limits, offer=offer), answers

    def wake_queue(self) -> None:
        """Notify waiting workers of the queue after COMMIT."""
        self._woken.add(queue_key(self.queue_id))

    def at(self, task: TaskRow) -> datetime:
        """Return the time for a change of this locked task. It is never earlier than that of the last version.

        This is necessary because another transaction can read the clock later, but lock the row first.
        """
        now: datetime = max(self.now, task["updated_at"])
        return now

    async def lock_task(self, task_id: str) -> TaskRow | None:
        """Lock a task's row for a change that depends on it, and read it."""
        (locked,) = await self._tx.together(lock_task(task_id))
        return locked_task(locked)

    async def create(self, task: NewTask) -> TaskRow:
        """Write the first version of a task, and return its row."""
        change = decide.submit()
        request = task.request
        start = submission.latest_start(request)
        available_at = submission.available_at(request, self.now)
        row: TaskRow = {
            "task_id": task.task_id,
            "namespace_id": task.namespace_id,
            "application_id": task.application_id,
            "queue_id": self.queue_id,
            "handler": request.handler,
            "handler_version": request.handler_version,
            "payload_version": request.payload_version,
            "payload": bytes(request.payload).decode(),
            "recovery_safety": request.recovery_safety.value,
            "task_timeout_ms": request.task_timeout_ms,
            "latest_start_at": None if start is None else start.replace(tzinfo=None),
            "retry_max_attempts": request.retry.max_attempts,
            "retry_initial_delay_ms": request.retry.initial_delay_ms,
            "retry_max_delay_ms": request.retry.max_delay_ms,
            "attempt_timeout_ms": request.retry.attempt_timeout_ms,
            "priority": request.priority,
            "concurrency_key": None if request.concurrency_key is UNSET else request.concurrency_key,
            "retry_of": task.retry_of,
            "operation_key": task.key,
            "labels": strict.canonical(dict(request.labels)).decode() if request.labels else None,
            "outbox_row": request.outbox_row or None,
            "trace_context": None if task.trace is None else task.trace.text,
            "state": change.state.value,
            "version": 1,
            "attempt_count": 0,
            "effect_uncertain": False,
            "result": None,
            "error_code": None,
            "available_at": available_at,
            "deadline_at": available_at + timedelta(milliseconds=request.task_timeout_ms),
            "cancel_requested_at": None,
            "created_at": self.now,
            "updated_at": self.now,
            "completed_at": None,
        }
        self._unwritten[task.task_id] = dict(row)
        self.batch.add(_INSERT_TASKS, self._unwritten[task.task_id])
        self._tell(row, self.now, change, task.event_id)
        return row

    async def write(self, task: TaskRow, change: Change, *, may_wait: bool = False) -> TaskRow:
        """Write the next version of a task, and return its new row.

        `task` must be a locked row with at least the columns in `NEEDED`, for example from `lock_task`, or the row of a
        task that this ledger has created or changed. With `may_wait`, nobody waits for the change's event.
        """
        at = self.at(task)
        changed: TaskRow = {
            "state": change.state.value,
            "version": task["version"] + 1,
            "result": change.result,
            "error_code": change.error_code,
            "updated_at": at,
            "completed_at": at if change.state in decide.COMPLETED else None,
        }
        if change.claims:
            changed["attempt_count"] = task["attempt_count"] + change.claims
        if change.effect_uncertain is not None:
            changed["effect_uncertain"] = change.effect_uncertain
        if change.available_at is not None:
            changed["available_at"] = change.available_at
            # A worker with a rate limit gives its tasks turns that are closer together than the poller's queries.
            self._wake.later(queue_key(self.queue_id), (change.available_at - self.now).total_seconds())
        if change.cancel_requested:
            changed["cancel_requested_at"] = at
        if task["task_id"] in self._unwritten:
            self._unwritten[task["task_id"]].update(changed)
        else:
            self._unwritten[task["task_id"]] = {"task_id": task["task_id"], "was": task["version"], **changed}
            self.batch.add(_UPDATE_TASKS, self._unwritten[task["task_id"]])
        row = task | changed
        row["effect_uncertain"] = bool(row["effect_uncertain"])
        # A receiver orders the results of all retries of a task, even if it has not got those in between.
        is_result_of_retry = row["retry_of"] is not None and change.event_type.value in RESULT_EVENT_TYPES
        first_task_id = await find_first_task(self._tx, row["retry_of"]) if is_result_of_retry else None
        self._tell(row, at, change, new_id(), may_wait=may_wait, first_task_id=first_task_id)
        return row

    async def store_intent(self, task: TaskRow) -> TaskRow:
        """Store a request to cancel in a locked task, and return its new row.

        This does not change the state, so there is no new version, event or `updated_at`.
        """
        at = self.at(task)
        done = await self._tx.execute(_STORE_INTENT, {"the_task_id": task["task_id"], "now": at})
        if done.rowcount != 1:
            raise RuntimeError("a task's row was written without a lock")
        return task | {"cancel_requested_at": at}

    def _tell(
        self,
        task: TaskRow,
        at: datetime,
        change: Change,
        event_id: str,
        *,
        may_wait: bool = False,
        first_task_id: str | None = None,
    ) -> None:
        """Write the event of a change and its deliveries. `task` is the row after the change."""
        text = event.freeze(
            event_id=event_id,
            queue_id=self.queue_id,
            task_id=task["task_id"],
            task_version=task["version"],
            occurred_at=at,
            change=change,
            effect_uncertain=task["effect_uncertain"],
            attempt_count=task["attempt_count"],
            max_attempts=task["retry_max_attempts"],
            handler=task["handler"],
            key=task["operation_key"],
            retry_of=task["retry_of"],
            first_task_id=first_task_id,
            labels=task["labels"],
            outbox_row=task["outbox_row"] if change.event_type.value in RESULT_EVENT_TYPES else None,
        )
        self.batch.add(
            _INSERT_EVENTS,
            {
                "event_id": event_id,
                "queue_id": self.queue_id,
                "task_id": task["task_id"],
                "task_version": task["version"],
                "event_type": change.event_type.value,
                "event": text,
                "trace_context": task["trace_context"],
                "occurred_at": at,
            },
        )
        if change.state in OVER:
            self._woken.add(task_key(task["task_id"]))
        subscribers = [candidate for candidate in self._subscribers if change.event_type.value in candidate.event_types]
        # A worker can only speak for the receiver of its own application. With several, it is not known which that is.
        may_wait = may_wait and len(subscribers) == 1
        for subscriber in subscribers:
            row = {
                **_UNLEASED,
                "delivery_id": new_id(),
                "subscription_id": subscriber.subscription_id,
                "event_id": event_id,
                "attempt_budget": subscriber.attempt_budget,
                "created_at": self.now,
                "updated_at": self.now,
            }
            if self._offer is not None:
                self._offer(row, text, task["trace_context"])
            self.batch.add(_INSERT_DELIVERIES, row)
            key, is_leased = subscription_key(subscriber.subscription_id), row["state"] == DeliveryState.LEASED
            if may_wait:
                self._throttle(key, is_leased=is_leased)
            elif not is_leased:
                self._woken.add(key)

    def _throttle(self, key: str, *, is_leased: bool) -> None:
        """Let a delivery go with its subscription's next batch. One that is already leased begins the wait for that."""
        throttle = self._wake.throttle
        self._tx.when_over(lambda _: throttle.hold(key) if is_leased else throttle.request(key))
