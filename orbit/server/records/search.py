"""Find the newest tasks that meet some conditions, with work that does not grow with the number of tasks.

No index has both a task's handler and its time, because each change of a state would have to pay for it. So there are
two ways to the same answer. If few tasks have the wanted handlers, all of these are sorted. Otherwise, they are
frequent enough to be found by scanning the tasks of each state, newest first.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.mysql.statement import with_names
from orbit.protocol import marker
from orbit.protocol.celery import ANNOUNCEMENTS, CONTINUED, PAYLOAD_VERSION
from orbit.server.decide.delivery import Phase
from orbit.server.decide.dispatch import PRIORITY_MAX
from orbit.server.records import figures, marker_sql
from orbit.server.records.deliveries import is_missed
from orbit.server.records.tables import audit, deliveries, events, subscriptions, tasks

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction

LOOKED_AT: Final = 2000
"""One request reads so many tasks of each state at most."""
_SMALL_BYTES: Final = 8192

_BEHIND: Final = "updated_at >= $since AND (updated_at < $at OR (updated_at = $at AND task_id < $task_id))"
_WANTED: Final = f"""
    queue_id = $queue_id AND application_id = $application_id AND {_BEHIND}
    AND ($any_handler OR handler IN ($handlers)) AND ($any_version OR handler_version IN ($versions))
    AND ($label IS NULL OR LOCATE($label, labels) > 0)
    AND ($delayed IS NULL OR state <> 'WAITING' OR (available_at > $now) = $delayed)
"""
_IS_LAST_RUN: Final = f"""
    (handler NOT IN {tuple(sorted(ANNOUNCEMENTS))} OR state IN ('FAILED', 'NEEDS_REVIEW') OR $announcements)
    AND (state <> 'CANCELLED' OR COALESCE(error_code, '') NOT IN {tuple(CONTINUED)})
    AND (state NOT IN ('FAILED', 'NEEDS_REVIEW', 'CANCELLED') OR (
        SELECT 1 FROM {audit} FORCE INDEX (ix_audit_object)
        WHERE object_id = t.task_id AND action = 'task.retry' LIMIT 1
    ) IS NULL)
"""
_SELECT: Final = "SELECT /*+ MAX_EXECUTION_TIME(2000) */ updated_at, task_id"
_BY_TIME: Final = "ORDER BY queue_id DESC, application_id DESC, state DESC, updated_at DESC, task_id DESC"
_IN_STATE: Final = f"FROM {tasks} AS t FORCE INDEX (ix_tasks_listed) WHERE state = $state"
_BY_ID: Final = f"FROM {tasks} AS t FORCE INDEX (PRIMARY) WHERE task_id IN ($task_ids) AND state IN ($states)"

HORIZON: Final = with_names(
    f"{_SELECT} {_IN_STATE} AND queue_id = $queue_id AND application_id = $application_id AND {_BEHIND}"
    f" {_BY_TIME} LIMIT 1 OFFSET {LOOKED_AT - 1}"
)
WALK: Final = with_names(
    f"{_SELECT} {_IN_STATE} AND {_WANTED} AND (updated_at > $far OR (updated_at = $far AND task_id >= $far_id))"
    f" AND {_IS_LAST_RUN} {_BY_TIME} LIMIT $page"
)
_NEWEST: Final = "ORDER BY updated_at DESC, task_id DESC LIMIT $page"
AMONG: Final = with_names(f"{_SELECT} {_BY_ID} AND {_WANTED} AND ($any_run OR {_IS_LAST_RUN}) {_NEWEST}")

_OF_HANDLERS: Final = (
    f"SELECT task_id FROM {tasks} FORCE INDEX (ix_tasks_dispatch)"
    " WHERE queue_id = $queue_id AND state = $state AND handler IN ($handlers)"
)
_ENOUGH: Final = f"LIMIT {LOOKED_AT + 1}"
# One value costs the driver far less than a row for each id.
_ALL_IDS: Final = "SELECT JSON_ARRAYAGG(task_id) FROM ({}) AS found"
OF_HANDLERS: Final = with_names(
    _ALL_IDS.format(f"{_OF_HANDLERS} AND ($any_version OR handler_version IN ($versions)) {_ENOUGH}")
)
_OF_KINDS: Final = f"{_OF_HANDLERS} AND handler_version IN ($versions) AND payload_version IN ($payload_versions)"
# As in `figures`, constants for all columns before the time let MySQL skip the tasks on the other side of it.
WAITING: Final = {
    is_delayed: with_names(
        _ALL_IDS.format(
            f"({_OF_KINDS} AND concurrency_key IS NULL AND priority IN {tuple(range(PRIORITY_MAX + 1))}"
            f" AND available_at {'>' if is_delayed else '<='} $now {_ENOUGH})"
            f" UNION ALL ({_OF_KINDS} AND concurrency_key IS NOT NULL {_ENOUGH})"
        )
    )
    for is_delayed in (True, False)
}

_UNACKNOWLEDGED: Final = " UNION ALL ".join(
    f"(SELECT event_id, cause, phase FROM {deliveries} FORCE INDEX (ix_deliveries_phase)"
    f" WHERE subscription_id = $subscription_id AND phase = {phase} ORDER BY delivery_no DESC LIMIT {LOOKED_AT})"
    for phase in Phase
)
_HOLDS_NEXT_RUN: Final = f"""
    (t.error_code IN {tuple(CONTINUED)} OR LOCATE('"continued":true', t.result)) AND LOCATE('"steps":', t.result)
"""
UNSTORED: Final = with_names(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ STRAIGHT_JOIN t.task_id FROM ({_UNACKNOWLEDGED}) AS d
        JOIN {events} AS e FORCE INDEX (PRIMARY) ON e.event_id = d.event_id
        JOIN {tasks} AS t FORCE INDEX (PRIMARY) ON t.task_id = e.task_id AND t.version = e.task_version
    WHERE COALESCE(d.cause = $only_cause, TRUE) AND (
        d.cause IS NOT NULL OR d.phase = {Phase.EXPIRED} OR (
            {marker_sql.is_marked("t.result", "t.task_id", "$handed_back")}
            AND (NOT {marker_sql.has_end_tag("t.result")} OR {_HOLDS_NEXT_RUN})
        )
    )
    """
)
OWNER: Final = with_names(
    f"SELECT UTC_TIMESTAMP(6), namespace_id, application_id, queue_id FROM {subscriptions}"
    " WHERE subscription_id = $subscription_id"
)
DELIVERY_COLUMNS: Final = ("task_id", "delivery_id", "state", "cause", "lease_until", "missed")
DELIVERIES: Final = with_names(
    f"""
    SELECT STRAIGHT_JOIN t.task_id, d.delivery_id, d.state, d.cause, d.lease_until, NULLIF({is_missed("d")}, 0)
    FROM {tasks} AS t FORCE INDEX (PRIMARY)
        JOIN {events} AS e ON e.task_id = t.task_id AND e.task_version = t.version
        JOIN {deliveries} AS d FORCE INDEX (uq_deliveries_event)
            ON d.subscription_id = $subscription_id AND d.event_id = e.event_id
    WHERE t.task_id IN ($task_ids)
    """
)
MESSAGES: Final = with_names(
    f"SELECT task_id, IF(OCTET_LENGTH(payload) <= {_SMALL_BYTES}, CAST(payload AS BINARY),"
    " CAST(JSON_REMOVE(IF(JSON_VALID(payload), payload, '{}'), '$.body', '$.end') AS BINARY))"
    f" FROM {tasks} FORCE INDEX (PRIMARY) WHERE task_id IN ($task_ids) AND payload_version = '{PAYLOAD_VERSION}'"
)
"""Celery's messages. A large one comes without its body, which a list does not show."""


class Position(NamedTuple):
    """The place of a task in a list, which begins with the greatest."""

    at: datetime
    task_id: str


class Found(NamedTuple):
    """Some tasks in the order of the list. If there is a `horizon`, those behind it were not looked at."""

    positions: list[Position]
    horizon: Position | None = None


async def among(tx: Transaction, task_ids: Sequence[str], values: Mapping[str, Any], *, any_run: bool) -> Found:
    """Return the wanted ones of these tasks. `values` has the parameters of all statements here."""
    rows = await _fetch(tx, AMONG, values, task_ids=task_ids, any_run=any_run) if task_ids else []
    return Found([Position(*row) for row in rows])


async def unstored(tx: Transaction, values: Mapping[str, Any]) -> Found:
    """Return the wanted tasks whose result failed or has a body or a next run, among the newest unacknowledged ones."""
    rows = await _fetch(tx, UNSTORED, values, handed_back=marker.BEFORE_ID)
    return await among(tx, [task_id for (task_id,) in rows], values, any_run=True)


async def in_state(tx: Transaction, state: str, values: Mapping[str, Any]) -> Found:
    """Return the wanted last runs in one state."""
    values = {**values, "state": state, "states": [state]}
    if (few := await _candidates(tx, state, values)) is not None and len(few) <= LOOKED_AT:
        return await among(tx, few, values, any_run=False)
    horizon = next((Position(*row) for row in await _fetch(tx, HORIZON, values)), None)
    far, far_id = horizon or (values["since"], "")
    return Found([Position(*row) for row in await _fetch(tx, WALK, values, far=far, far_id=far_id)], horizon)


async def _candidates(tx: Transaction, state: str, values: Mapping[str, Any]) -> list[str] | None:
    """Return the tasks that the dispatch index says may be wanted, or None if it cannot narrow them down."""
    if state != "WAITING" or values["delayed"] is None:
        return None if values["any_handler"] else await _ids(tx, OF_HANDLERS, values)
    kinds = [
        (handler, version, payload_version)
        for *_, handler, version, payload_version in await tx.fetch(figures.KINDS, {"queue_id": values["queue_id"]})
        if (values["any_handler"] or handler in values["handlers"])
        and (values["any_version"] or version in values["versions"])
        and (values["announcements"] or handler not in ANNOUNCEMENTS)
    ]
    if not kinds:
        return []
    handlers, versions, payload_versions = (sorted(set(column)) for column in zip(*kinds, strict=True))
    statement = WAITING[values["delayed"]]
    return await _ids(tx, statement, values, handlers=handlers, versions=versions, payload_versions=payload_versions)


async def _ids(tx: Transaction, statement: Statement, values: Mapping[str, Any], **more: Any) -> list[str]:
    ((found,),) = await _fetch(tx, statement, values, **more)
    return msgspec.json.decode(found or "[]", type=list[str])


async def _fetch(
    tx: Transaction, statement: Statement, values: Mapping[str, Any], **more: Any
) -> list[tuple[Any, ...]]:
    given = {**values, **more}
    return await tx.fetch(statement, {name: given[name] for name in statement.names})
