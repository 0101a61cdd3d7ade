"""Hold back a new task whose key Orbit had before the task's row was written.

A restore can lose an order together with its row in the outbox. MySQL then gives the order's id to a new one, which
gets the same key. Orbit answers with the lost order's task, and the new order's work would silently never be done. The
application may also have repeated the same work on purpose. No row says which it is, so an operator decides.

A row that is merely sent again, as after a crash, is older than its task. Each database measures the age of its own
record, so their clocks need not agree.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import NotCommitted
from orbit.protocol.json.values import parse_time
from orbit.sdk import OrbitError
from receiver.core.records.outbox.earlier_tasks import KEY_REUSED, read_history
from receiver.core.records.outbox.states import RowState, is_derived, valid_time
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.outbox.records.claims import SendResult

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.core.records.outbox.earlier_tasks import KeyHistory
    from receiver.outbox.records.claims import DueTask

FAILOVER_SKEW: Final = timedelta(seconds=0.25)
"""After a failover, another server's clock measures a record's age than the one that has dated it."""

_HELD: Final = SendResult(RowState.REFUSED, KEY_REUSED)
_NOT_COMPARED: Final = SendResult(RowState.WAITING, "Orbit has its key already, but that task's age could not be read")


def is_reused(key: str, task_age: timedelta, history: KeyHistory) -> bool:
    """Whether a task is older than its row, and nothing explains that. `task_age` was measured before `history.now`."""
    if key not in history.written_at:
        return False
    created_by = history.now - task_age  # the task was created no later than this
    if history.pruned_until is not None and created_by <= history.pruned_until + FAILOVER_SKEW:
        return False
    return created_by + FAILOVER_SKEW < valid_time(history.written_at[key])


async def hold_reused_keys(
    client: OrbitClient, lanes: LanePool, subscription_id: str, outcomes: Mapping[DueTask, SendResult]
) -> dict[DueTask, SendResult]:
    """Return the outcomes that replace some of these. Safe to cancel."""
    existing: dict[DueTask, datetime] = {
        row: outcome.existed_since
        for row, outcome in outcomes.items()
        if outcome.existed_since and not is_derived(row.key)
    }
    if not existing:
        return {}
    read = partial(read_history, queue_id=client.credentials.queue_id, keys=[row.key for row in existing])
    try:
        # Of the answers with Orbit's time, this is the one that every receiver has the permission for.
        orbit_now = parse_time((await client.list_failures(subscription_id)).now, "now")
        history = await lanes.read(read, budget_s=CALL_TIMEOUT_S)
    except (OrbitError, NotCommitted):
        return dict.fromkeys(existing, _NOT_COMPARED)
    return {row: _HELD for row, since in existing.items() if is_reused(row.key, orbit_now - since, history)}
