"""The rows of `subscriptions`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import msgspec
from sqlalchemy import bindparam, func, insert, literal_column, select, update

from orbit.mysql.statement import bound, compile_statement, compile_whole, same
from orbit.protocol.http.tasks import Binding, EventType
from orbit.server.decide.gap import LastClosing
from orbit.server.records.tables import operations, subscriptions

if TYPE_CHECKING:
    from datetime import datetime

_ONE: Final = select(subscriptions).where(same(subscriptions, "subscription_id"))
READ: Final = compile_statement(_ONE)
LOCK: Final = compile_statement(_ONE.with_for_update())
LIST: Final = compile_whole(
    select(subscriptions).where(same(subscriptions, "namespace_id", "application_id", "queue_id"))
)
KEYS: Final = compile_whole(
    select(operations.c.resource_id, operations.c.operation_key).where(
        same(operations, "namespace_id", "application_id", "kind")
    )
)
OPEN: Final = "SIGN(s.attempt_budget) = 1"
"""Whether the subscription `s` is not closed. A closing sets the budget to 0, together with `closed_at`.

This is the expression of `ix_subscriptions_open`. It is an equality, because a join would read the whole of a range.
"""
IS_OPEN: Final = func.sign(subscriptions.c.attempt_budget) == literal_column("1")
"""The same, for statements that are built with SQLAlchemy."""
CLOSED: Final = "SIGN(s.attempt_budget) = 0"
"""The opposite, in the form that the index serves."""
COUNT: Final = compile_statement(select(func.count()).where(same(subscriptions, "namespace_id"), IS_OPEN))
INSERT: Final = compile_statement(insert(subscriptions))
RECEIVER: Final = "s.binding->>'$.name'"
"""The name of the receiver to which the subscription `s` is bound, or NULL."""
SET_ENABLED, SET_WINDOW, SET_BINDING, SET_EARLIER_NAMES = (
    compile_statement(
        update(subscriptions)
        .where(subscriptions.c.subscription_id == bindparam("id"))
        .values(**bound(subscriptions, column), updated_at=func.utc_timestamp(6))
    )
    for column in ("enabled", "window_size", "binding", "earlier_names")
)


def by_open_index(table: str = "s") -> str:
    """Return the hint for reading a queue's open subscriptions. With old statistics, MySQL would read them all."""
    return f"/*+ INDEX({table} ix_subscriptions_open) */"


@dataclass(frozen=True, slots=True)
class SubscriptionRow:
    """A row of `subscriptions`. Times are in UTC, without a time zone."""

    subscription_id: str
    namespace_id: str
    application_id: str
    queue_id: str
    event_types: tuple[EventType, ...]
    enabled: bool
    window_size: int
    attempt_budget: int
    created_at: datetime
    updated_at: datetime
    binding: Binding | None
    earlier_names: tuple[str, ...]
    closing: LastClosing | None

    @property
    def closed(self) -> bool:
        return self.closing is not None


def row_of(values: tuple[Any, ...]) -> SubscriptionRow:
    """Convert what READ, LOCK and LIST return."""
    row = dict(zip(subscriptions.c.keys(), values, strict=True))
    row["event_types"] = tuple(map(EventType, row["event_types"].split(" ")))
    row["enabled"] = bool(row["enabled"])
    row["binding"] = row["binding"] and msgspec.json.decode(row["binding"], type=Binding)
    row["earlier_names"] = tuple((row["earlier_names"] or "").split())
    closed_at, key, unfinished_since = row.pop("closed_at"), row.pop("closed_key"), row.pop("unfinished_since")
    row["closing"] = closed_at and LastClosing(closed_at, key, unfinished_since)
    return SubscriptionRow(**row)
