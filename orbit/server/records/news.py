"""The poller's query, which finds the work for which a node gets no notification.

All parts read a few entries of an index, so the query costs little, however many rows there are. It also tells
whether other nodes are running. For this, each node holds one of two named locks (manual, 14.14 "Locking Functions"):
if both are held, there are at least two nodes. MySQL releases the lock of a node that dies.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final

from sqlalchemy import Select, and_, bindparam, case, func, literal_column, select, union_all

from orbit.mysql.statement import compile_statement
from orbit.protocol.http.tasks import DeliveryState, TaskState
from orbit.protocol.worker.attempt import AttemptState
from orbit.server.decide.delivery import Phase
from orbit.server.records.attempts import NOW
from orbit.server.records.hints import no_skip_scan
from orbit.server.records.schedules import SOON
from orbit.server.records.tables import attempts, deliveries, queues, schedules, subscriptions, tasks, worker_instances

OTHERS: Final = "others"
DUE: Final = "due"
DELIVERY: Final = "delivery"
SUBSCRIPTION: Final = "subscription"
QUEUE: Final = "queue"
INSTANCE: Final = "instance"
SCHEDULE: Final = "schedule"

TASKS: Final = 64
"""So many waiting tasks of a queue are compared with those before."""

_NOTHING: Final[Any] = literal_column("''")
_NONE: Final[Any] = literal_column("0")
_FIRST: Final[Any] = bindparam("first_lock")
_SECOND: Final[Any] = bindparam("second_lock")


def _mine(lock: Any) -> Any:
    return func.coalesce(func.is_used_lock(lock) == func.connection_id(), literal_column("0"))


# CASE and OR are evaluated from left to right, and OR stops at the first that is true. So a node never takes both
# locks. If it gets neither of them, two other nodes have them.
_OTHERS: Final = case(
    (
        _mine(_FIRST)
        | _mine(_SECOND)
        | (func.get_lock(_FIRST, literal_column("0")) == literal_column("1"))
        | (func.get_lock(_SECOND, literal_column("0")) == literal_column("1")),
        and_(func.is_used_lock(_FIRST).is_not(None), func.is_used_lock(_SECOND).is_not(None)),
    ),
    else_=literal_column("TRUE"),
)


def _word(text: str) -> Any:
    return literal_column(f"'{text}'")


def _over(table: Any, index: str, state: str, until: Any) -> Select[Any]:
    return (
        select(_word(DUE), _NOTHING, _NONE)
        .select_from(table)
        .with_hint(table, f"FORCE INDEX ({index})", "mysql")
        .where(table.c.state == _word(state), until <= NOW)
        .limit(literal_column("1"))
    )


def _pending(phase: Phase) -> Select[Any]:
    first = (
        select(deliveries.c.delivery_no, deliveries.c.created_at)
        .prefix_with(no_skip_scan(deliveries))
        .with_hint(deliveries, "FORCE INDEX (ix_deliveries_phase)", "mysql")
        .where(
            deliveries.c.subscription_id == subscriptions.c.subscription_id,
            deliveries.c.phase == literal_column(str(phase)),
        )
        # All columns of the index, because MySQL does not know here that the others are constant. It would sort.
        .order_by(deliveries.c.subscription_id, deliveries.c.phase, deliveries.c.delivery_no)
        .limit(literal_column("1"))
        .lateral("first")
    )
    # Never negative, so that a node which asks for no age also finds a delivery after the clock has stepped back.
    age_us = func.greatest(func.timestampdiff(literal_column("MICROSECOND"), first.c.created_at, NOW), _NONE)
    return (
        select(_word(SUBSCRIPTION), subscriptions.c.subscription_id, first.c.delivery_no)
        .join_from(subscriptions, first, literal_column("TRUE"))
        .where(
            subscriptions.c.subscription_id.in_(bindparam("subscription_ids", expanding=True)),
            subscriptions.c.enabled,
            *([age_us >= bindparam("age_us")] if phase is Phase.UNTRIED else []),
        )
    )


_WAITING: Final = (
    select(tasks.c.task_id, tasks.c.available_at)
    .prefix_with(no_skip_scan(tasks))
    .with_hint(tasks, "FORCE INDEX (ix_tasks_dispatch)", "mysql")
    .where(tasks.c.queue_id == queues.c.queue_id, tasks.c.state == _word(TaskState.WAITING))
    .limit(literal_column(str(TASKS)))
    .lateral("waiting")
)
_DUE_MARK: Final = func.bit_xor(case((_WAITING.c.available_at <= NOW, func.crc32(_WAITING.c.task_id)), else_=_NONE))
# Further ahead than the pause of a node at rest, so that it already looks more often when the time comes.
_SHORTLY: Final = func.date_add(NOW, literal_column("INTERVAL 2 SECOND"))
_NEARLY_DUE: Final = func.min(_WAITING.c.available_at) <= _SHORTLY
_NEXT_DELIVERY: Final = (
    select(_word(DELIVERY), _NOTHING, func.timestampdiff(literal_column("MICROSECOND"), NOW, deliveries.c.lease_until))
    .with_hint(deliveries, "FORCE INDEX (ix_deliveries_lease)", "mysql")
    .where(deliveries.c.state == _word(DeliveryState.LEASED), deliveries.c.lease_until <= _SHORTLY)
    .order_by(deliveries.c.lease_until)
    .limit(literal_column("1"))
)

NEWS: Final = compile_statement(
    union_all(
        select(_word(OTHERS), _NOTHING, _NONE).where(_OTHERS),
        _NEXT_DELIVERY,
        _over(attempts, "ix_attempts_lease", AttemptState.LEASED, attempts.c.lease_until),
        _over(attempts, "ix_attempts_lease", AttemptState.RUNNING, attempts.c.lease_until),
        _over(tasks, "ix_tasks_overdue", TaskState.WAITING, tasks.c.start_before),
        SOON.with_only_columns(_word(SCHEDULE), _NOTHING, func.to_seconds(schedules.c.due_at)).limit(
            literal_column("1")
        ),
        _pending(Phase.UNTRIED),
        _pending(Phase.TRIED),
        _pending(Phase.DUE),
        select(_word(QUEUE), queues.c.queue_id, _DUE_MARK)
        .join_from(queues, _WAITING, literal_column("TRUE"))
        .where(queues.c.queue_id.in_(bindparam("queue_ids", expanding=True)), ~queues.c.paused)
        .group_by(queues.c.queue_id)
        .having(_NEARLY_DUE | (func.count() == literal_column(str(TASKS)))),
        select(_word(INSTANCE), worker_instances.c.instance_id, _NONE).where(
            worker_instances.c.instance_id.in_(bindparam("instance_ids", expanding=True)),
            worker_instances.c.node != bindparam("node"),
        ),
    )
)
"""Rows (kind, id, mark):

- OTHERS if other nodes are running;
- DUE if an attempt's lease or a task's time to start is over;
- DELIVERY if a delivery's lease or delay is over or nearly over. The mark is the time until then, in microseconds.
- SCHEDULE if a schedule is due or nearly due. The mark is its time.
- SUBSCRIPTION for each of these subscriptions that has pending deliveries, at most three rows. The mark is the number
  of the first one. New deliveries only count if the first is `age_us` old.
- QUEUE for each of these queues that is not paused and has a task that is due or nearly due, or TASKS waiting tasks,
  which may hide one. The mark is a checksum of the due ones among the first TASKS.
- INSTANCE for each of these worker instances whose newest session is on another node.

If a mark is not the same as before, somebody has taken a delivery or a task, or there is a new one.
"""


def lock_names(database: str | None) -> dict[str, str]:
    """Return the names of both locks. All databases of a server share the names of locks."""
    digest = hashlib.sha256((database or "").encode()).hexdigest()[:32]
    return {"first_lock": f"orbit-node-1-{digest}", "second_lock": f"orbit-node-2-{digest}"}
