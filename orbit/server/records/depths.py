"""How much is waiting in each queue, for the monitoring and the page.

Each part reads at most MOST entries of one index, so the time does not depend on the size of the tables. Where more are
waiting, the number is MOST. The server ends a statement after two seconds.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.statement import Statement
from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.protocol.http.unattended import UNATTENDED_S
from orbit.server.decide import queue_names
from orbit.server.decide.delivery import Phase
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records.causes import TO_REVIEW
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.queues import KINDS_BY_NAME
from orbit.server.records.subscriptions import OPEN, RECEIVER
from orbit.server.records.tables import (
    applications,
    attempts,
    deliveries,
    namespaces,
    queues,
    schedules,
    subscriptions,
    tasks,
)
from orbit.server.records.unattended import read_unattended

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.transaction import Transaction
    from orbit.server.decide.backlog import Kind

MOST: Final = 10_000
KEYED: Final = 1_000
QUEUES: Final = 1_000
SUSPECTS: Final = 20
"""So many subscriptions are checked for a consumer, because each takes statements of its own."""

TASK_STATES: Final = (TaskState.WAITING, TaskState.LEASED, TaskState.RUNNING, TaskState.NEEDS_REVIEW)
"""The states of tasks that have not ended."""
DELIVERY_STATES: Final = (DeliveryState.PENDING, DeliveryState.LEASED, DeliveryState.EXPIRED)
"""The states of deliveries that are not acknowledged."""

_LIMITED: Final = "/*+ MAX_EXECUTION_TIME(2000) */"
_QUEUE: Final = "CONCAT(n.name, '/', q.environment, '/', q.name)"


def _age(time: str) -> str:
    return f"GREATEST(0, TIMESTAMPDIFF(MICROSECOND, {time}, UTC_TIMESTAMP(6))) / 1e6"


def _tasks(name: str, state: TaskState) -> str:
    """Count the tasks of a queue in one state, and find when the first of them became available."""
    return f"""
        JOIN LATERAL (
            SELECT COUNT(*) AS number, MIN(available_at) AS oldest
            FROM (
                SELECT {no_skip_scan(tasks)} available_at FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
                WHERE queue_id = q.queue_id AND state = '{state.value}' LIMIT {MOST}
            ) AS found
        ) AS {name}
    """


def _deliveries(name: str, phase: Phase) -> str:
    """Count the deliveries of a subscription in one phase, and find the first of them."""
    return f"""
        JOIN LATERAL (
            SELECT COUNT(*) AS number, MIN(delivery_no) AS oldest
            FROM (
                SELECT {no_skip_scan(deliveries)} delivery_no FROM {deliveries} FORCE INDEX (ix_deliveries_phase)
                WHERE subscription_id = s.subscription_id AND phase = {phase} LIMIT {MOST}
            ) AS found
        ) AS {name}
    """


TASKS: Final = Statement(
    f"""
    SELECT {_LIMITED} q.queue_id, {_QUEUE}, q.paused, q.paused_names,
        {_age("waiting.oldest")}, waiting.number, leased.number, running.number, review.number
    FROM {queues} AS q JOIN {namespaces} AS n USING (namespace_id)
        {_tasks("waiting", TaskState.WAITING)}
        {_tasks("leased", TaskState.LEASED)}
        {_tasks("running", TaskState.RUNNING)}
        {_tasks("review", TaskState.NEEDS_REVIEW)}
    LIMIT {QUEUES}
    """
)
"""For each queue: its id and name, whether it is paused, its paused names, the age of its oldest waiting task in
seconds or NULL, and the number of its tasks in each of TASK_STATES."""

_CAPABILITY: Final = "handler, handler_version, payload_version"
_ABLE: Final = f"(queue_id, {_CAPABILITY}) = (c.queue_id, c.handler, c.handler_version, c.payload_version)"
OLDEST: Final = Statement(
    f"""
    WITH c AS (
        SELECT DISTINCT queue_id, state, {_CAPABILITY} FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
        WHERE queue_id = %s AND state = 'WAITING' AND CONCAT_WS(' ', {_CAPABILITY}) NOT IN (%s)
    )
    SELECT {_LIMITED} {_age("MIN(available_at)")} FROM (
        SELECT head.available_at
        FROM c JOIN (VALUES {", ".join(map("ROW({})".format, range(PRIORITY_MAX + 1)))}) AS p (number) JOIN LATERAL (
            SELECT {no_skip_scan(tasks)} available_at FROM {tasks} FORCE INDEX (ix_tasks_dispatch)
            WHERE {_ABLE} AND state = 'WAITING' AND concurrency_key <=> NULL AND priority = p.number
            ORDER BY queue_id, state, {_CAPABILITY}, concurrency_key, priority, available_at LIMIT 1
        ) AS head
        UNION ALL SELECT t.available_at FROM c JOIN LATERAL (
            SELECT task_id, key_turn FROM {tasks} FORCE INDEX (ix_tasks_turn) WHERE {_ABLE}
            ORDER BY queue_id, {_CAPABILITY}, key_turn LIMIT {KEYED}
        ) AS keyed STRAIGHT_JOIN {tasks} AS t ON t.task_id = keyed.task_id AND keyed.key_turn <> '~'
    ) AS found
    """,
    ("queue_id", "left_out"),
)
"""The age for a queue with paused names, or with more waiting tasks than TASKS reads. Delayed tasks come last in both
parts, so they hide no others. It is exact unless a capability has more than KEYED tasks with a key that could start."""

DELIVERIES: Final = Statement(
    f"""
    SELECT {_LIMITED} s.subscription_id, s.queue_id, {_QUEUE}, a.name, {RECEIVER}, s.enabled,
        {_age("first.created_at")}, {_age("first_due.updated_at")}, delayed_.number,
        tried.number + untried.number + due.number, leased.number, expired.number
    FROM {subscriptions} AS s JOIN {queues} AS q USING (queue_id)
        JOIN {namespaces} AS n ON n.namespace_id = q.namespace_id
        JOIN {applications} AS a ON a.application_id = s.application_id
        {_deliveries("tried", Phase.TRIED)}
        {_deliveries("untried", Phase.UNTRIED)}
        {_deliveries("leased", Phase.LEASED)}
        {_deliveries("expired", Phase.EXPIRED)}
        {_deliveries("delayed_", Phase.DELAYED)}
        {_deliveries("due", Phase.DUE)}
        LEFT JOIN {deliveries} AS first_due ON first_due.delivery_no = due.oldest
        LEFT JOIN {deliveries} AS first ON first.delivery_no
            = LEAST(COALESCE(tried.oldest, untried.oldest), COALESCE(untried.oldest, tried.oldest))
    WHERE {OPEN}
    LIMIT {QUEUES}
    """
)
"""For each open subscription: its id, the id and name of its queue, its application and receiver, whether it is
enabled, the age of its oldest pending delivery and for how long its first retry has been due (in seconds or NULL), the
number of its delayed deliveries, and that of the others in each of DELIVERY_STATES."""

OVERDUE: Final = Statement(
    f"""
    SELECT {_LIMITED} COALESCE(MAX({_age("due.at")}), 0) FROM (
        SELECT MIN(lease_until) AS at FROM {deliveries} WHERE state = 'LEASED'
        UNION ALL SELECT MIN(lease_until) FROM {attempts} WHERE state = 'LEASED'
        UNION ALL SELECT MIN(lease_until) FROM {attempts} WHERE state = 'RUNNING'
        UNION ALL SELECT MIN(start_before) FROM {tasks} WHERE state = 'WAITING'
    ) AS due
    """
)
"""For how many seconds the oldest expired lease or deadline has been waiting for a sweeper."""

SCHEDULES: Final = Statement(
    f"""
    SELECT {_LIMITED} COUNT(*), COALESCE({_age(f"(SELECT MIN(due_at) FROM {schedules})")}, 0) FROM (
        SELECT 1 FROM {schedules} FORCE INDEX (ix_schedules_failing) WHERE last_error IS NOT NULL LIMIT {MOST}
    ) AS failing
    """
)
"""The number of failing schedules, and for how many seconds the first due one has been waiting for a node."""


class QueueDepth(NamedTuple):
    """What waits in a queue. `name` is NAMESPACE/ENVIRONMENT/QUEUE, and `waiting_s` the age of its oldest task.

    The tasks of a paused queue name are meant to wait, so they are counted, but have no part in the age.
    `to_review` counts the tasks in NEEDS_REVIEW that no retry has replaced.
    """

    queue_id: str
    name: str
    paused: bool
    waiting_s: float
    tasks: dict[TaskState, int]
    to_review: int = 0


class SubscriptionDepth(NamedTuple):
    """What waits for a subscription. `pending_s` is the age of its oldest delivery that no consumer has.

    A retry only counts from when it is due, because it was meant to wait until then. Before that, it is in `delayed`
    and not in `deliveries`. `receiver` is the name in its binding. It `is_unattended` if no consumer takes its events.
    """

    subscription_id: str
    queue_id: str
    queue: str
    application: str
    enabled: bool
    pending_s: float
    deliveries: dict[DeliveryState, int]
    delayed: int = 0
    receiver: str | None = None
    is_unattended: bool = False


class Depths(NamedTuple):
    """Everything that waits. `overdue_s` is for how long the oldest expired lease has been waiting for a sweeper."""

    queues: list[QueueDepth]
    subscriptions: list[SubscriptionDepth]
    overdue_s: float
    schedules_failing: int = 0
    schedules_late_s: float = 0.0


async def read_depths(tx: Transaction) -> Depths:
    """Read what waits. Raises the errors of `Transaction.fetch`."""
    queues = []
    for queue_id, name, paused, paused_names, age, *numbers in await tx.fetch(TASKS):
        tasks, waiting_s = dict(zip(TASK_STATES, numbers, strict=True)), age or 0
        if paused_names and tasks[TaskState.WAITING]:
            ((known,),) = await tx.fetch(KINDS_BY_NAME, {"queue_id": queue_id})
            held_back = queue_names.held_back(queue_names.stored(known), queue_names.paused_in(paused_names))
            waiting_s = await _oldest(tx, queue_id, held_back)
        elif tasks[TaskState.WAITING] == MOST:
            waiting_s = max(waiting_s, await _oldest(tx, queue_id, ()))
        queues.append(QueueDepth(queue_id, name, bool(paused), float(waiting_s), tasks))
    if queue_ids := [queue.queue_id for queue in queues if queue.tasks[TaskState.NEEDS_REVIEW]]:
        to_review = {
            counted_id: int(number) for counted_id, number in await tx.fetch(TO_REVIEW, {"queue_ids": queue_ids})
        }
        queues = [queue._replace(to_review=to_review.get(queue.queue_id, 0)) for queue in queues]
    rows = await tx.fetch(DELIVERIES)
    subscriptions = [
        SubscriptionDepth(
            subscription_id,
            queue_id,
            queue,
            application,
            bool(on),
            float(max(age or 0, due_s or 0)),
            dict(zip(DELIVERY_STATES, numbers, strict=True)),
            delayed,
            receiver,
        )
        for subscription_id, queue_id, queue, application, receiver, on, age, due_s, delayed, *numbers in rows
    ]
    ((overdue_s,),) = await tx.fetch(OVERDUE)
    ((failing, late_s),) = await tx.fetch(SCHEDULES)
    return Depths(queues, await _mark_unattended(tx, subscriptions), float(overdue_s), failing, float(late_s))


async def _mark_unattended(tx: Transaction, depths: list[SubscriptionDepth]) -> list[SubscriptionDepth]:
    suspects = [
        depth
        for depth in depths
        if depth.enabled and depth.pending_s >= UNATTENDED_S and not depth.deliveries[DeliveryState.LEASED]
    ]
    # Those that have waited longest are reported for their age anyway.
    suspects.sort(key=lambda depth: depth.pending_s)
    unattended = {
        depth.subscription_id
        for depth in suspects[:SUSPECTS]
        if await read_unattended(tx, depth.subscription_id, depth.deliveries[DeliveryState.EXPIRED])
    }
    return [depth._replace(is_unattended=depth.subscription_id in unattended) for depth in depths]


async def _oldest(tx: Transaction, queue_id: str, left_out: Iterable[Kind]) -> float:
    names = sorted(map(" ".join, left_out)) or [""]  # an IN list must not be empty
    ((age,),) = await tx.fetch(OLDEST, {"queue_id": queue_id, "left_out": names})
    return float(age or 0)
