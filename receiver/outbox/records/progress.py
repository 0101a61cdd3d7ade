"""The query for how far the task with a given key has come, from its row in the outbox to its stored result. No I/O."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.events.event import Event
from receiver.core.records.outbox.replayed import is_unchecked
from receiver.core.records.outbox.states import RowState

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_MAX_ROWS_PER_KEY: Final = 10
"""One key can have several rows, because the outbox's primary key includes the queue: a row for each `queue_id` with
which it was submitted, and one without a queue. Orbit makes one task of them."""

IS_DISCARDED: Final = (
    "SELECT 1 FROM receiver_outbox FORCE INDEX (PRIMARY)"
    f" WHERE operation_key = %(key)s AND state = '{RowState.DISCARDED}' LIMIT 1"
)
REQUEST_OF_KEY: Final = "SELECT request FROM receiver_outbox WHERE operation_key = :key AND request_bytes > 0 LIMIT 1"
"""The parameter is in SQLAlchemy's style, `:key`, because the query runs through SQLAlchemy while a result is being
stored.
"""


def progress_query(*, with_request: bool = False) -> str:
    return (
        f"SELECT o.state, o.reason, o.task_id, v.result, i.event, {'o.request' if with_request else 'NULL'}"
        " FROM receiver_outbox AS o LEFT JOIN receiver_task_views AS v ON v.consumer_name = %(name)s"
        " AND v.queue_id = COALESCE(o.chosen_queue_id, o.queue_id) AND v.task_id = o.task_id"
        " LEFT JOIN receiver_inbox AS i FORCE INDEX (PRIMARY)"
        " ON i.consumer_name = v.consumer_name AND i.queue_id = v.queue_id AND i.event_id = v.last_event_id"
        f" WHERE o.operation_key = %(key)s AND o.handler = %(handler)s LIMIT {_MAX_ROWS_PER_KEY}"
    )


def progress_parameters(name: str, handler: str, key: str) -> dict[str, str]:
    """`name` is that of the receiver, and `handler` that of the task."""
    # The connection might refuse non-ASCII characters. No stored key has any, so such a key is replaced by the empty
    # one, which finds nothing either.
    return {"name": name, "handler": handler, "key": key if key.isascii() else ""}


class Progress(NamedTuple):
    """A row of the outbox, with the last result of its task.

    `result` is that of the task's view. The event's own copy is not used, because `receiver prune` removes it.
    """

    state: str
    reason: str | None
    task_id: str | None
    result: str | None
    event_text: str | None
    request: str | None

    @property
    def event(self) -> Event | None:
        return None if self.event_text is None else replace(Event.parse(self.event_text.encode()), result=self.result)

    @property
    def is_set_aside(self) -> bool:
        """Whether the task is discarded or refused, and so is not submitted unless an operator decides so.

        A row that only waits for its replay to compare it with Orbit needs no operator.
        """
        return self.state == RowState.DISCARDED or (self.state == RowState.REFUSED and not is_unchecked(self.reason))


def furthest_progress(rows: Iterable[Sequence[Any]]) -> Progress | None:
    candidates = map(Progress._make, rows)
    return max(candidates, key=lambda progress: (progress.task_id is not None, not progress.is_set_aside), default=None)
