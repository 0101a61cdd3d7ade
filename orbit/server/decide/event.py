"""Create the text of an event. It is stored, and later inserted unchanged into every frame with this event."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from orbit.protocol.json import strict
from orbit.protocol.json.values import format_time

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.server.decide.task import Change


def freeze(
    *,
    event_id: str,
    queue_id: str,
    task_id: str,
    task_version: int,
    occurred_at: datetime,
    change: Change,
    effect_uncertain: bool,
    attempt_count: int,
    max_attempts: int,
    handler: str | None = None,
    key: str | None = None,
    retry_of: str | None = None,
    first_task_id: str | None = None,
    labels: str | None = None,
    outbox_row: str | None = None,
) -> str:
    """Return the event for one change as canonical JSON text, without members that do not apply.

    `effect_uncertain` and `attempt_count` are the values after the change. The event has the counts and the decision
    only if the change belongs to an attempt or decides about another one. `labels` is canonical JSON text.
    """
    event: dict[str, strict.Value] = {
        "event_id": event_id,
        "event_type": change.event_type.value,
        "queue_id": queue_id,
        "task_id": task_id,
        "task_version": str(task_version),
        "state": change.state.value,
        "occurred_at": format_time(occurred_at),
    }
    about = {
        "handler": handler,
        "key": key,
        "retry_of": retry_of,
        "first_task_id": first_task_id,
        "outbox_row": outbox_row,
    }
    event |= {name: value for name, value in about.items() if value is not None}
    if labels is not None:
        event["labels"] = msgspec.Raw(labels.encode())
    if change.result is not None:
        event["result"] = msgspec.Raw(change.result.encode())
    if change.error_code is not None:
        event["error_code"] = change.error_code
    if effect_uncertain:
        event["effect_uncertain"] = True
    if change.attempt_id is not None:
        event["attempt_id"] = change.attempt_id
    if change.decision is not None:
        event["decision"] = change.decision.value
    if change.attempt_id is not None or change.decision is not None:
        event["attempt_count"] = attempt_count
        event["max_attempts"] = max_attempts
    if change.delay_ms is not None:
        event["delay_ms"] = change.delay_ms
    if change.available_at is not None:
        event["next_available_at"] = format_time(change.available_at)
    if change.node is not None:
        event["node"] = change.node
    if change.receipts is not None:
        event["receipts"] = change.receipts
    return strict.canonical(event).decode()
