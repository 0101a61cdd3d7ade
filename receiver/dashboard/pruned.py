"""Find the results that the handler has probably had, although the inbox lacks them.

Pruning deletes the record that a result was stored, and a restored Orbit can send that result again. A receiver then
refuses it, unless an operator asks for its retry. So only the Retry of a single result may ask.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_time
from receiver.core.observe.find import EventSummary
from receiver.core.records import state
from receiver.tracking.filters import changed_at
from receiver.tracking.reader import QUERY_TIMEOUT_S
from receiver.tracking.state import Action, Location

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from receiver.tracking.reader import Task, TaskReader


async def find_probably_handled(reader: TaskReader, action: Action, tasks: Sequence[Task]) -> set[str]:
    """Return the refs of those that the action would store. Raises what `TaskReader` raises. Safe to cancel."""
    results = [task for task in tasks if task.status.place is Location.RESULT and action in task.status.actions]
    if action is not Action.RETRY or not results:
        return set()
    note = await reader.lanes.read(
        lambda tx: state.read(tx, reader.settings.scope, state.TASKS_PRUNED_UNTIL), budget_s=QUERY_TIMEOUT_S
    )
    if not note:
        return set()
    pruned_until = parse_time(note, state.TASKS_PRUNED_UNTIL)
    without_run = [task.facts.refusal.delivery_id for task in results if task.facts.refusal and not task.facts.run]
    events = await reader.quarantine.read_abridged_events(without_run)
    return {
        task.ref for task in results if _occurred_at(task, events.get(task.facts.delivery_id or "")) <= pruned_until
    }


def _occurred_at(task: Task, event: str | None) -> datetime:
    with suppress(msgspec.MsgspecError, RecursionError, InvalidValue):  # an invalid event is not stored anyway
        if event is not None:
            return parse_time(msgspec.json.decode(event, type=EventSummary).occurred_at, "occurred_at")
    return changed_at(task)
