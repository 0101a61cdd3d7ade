"""Decide which closed subscription a receiver returns to, and what it has missed. No SQL, no clock.

A **gap** is the time for which a receiver's subscription was closed. It has the events without a delivery since then,
and the *missed* deliveries, which the closing has discarded. It lasts until a consumer ends it.

Older releases did not reopen a subscription, but created another one. That one **continues** the closed one. Its gap
begins with the creation of the closed one, because it has no record of what that one has acknowledged.

The subscription's audit is the only record of all this, so that a node also finds what an older one has closed.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.protocol.json.values import parse_time

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit.protocol.http.tasks import Binding, ReceiverIdentity

CLOSE: Final = "subscription.close"
REOPEN: Final = "subscription.reopen"
CONTINUE: Final = "subscription.continue"
END_GAP: Final = "subscription.end_gap"


class Change(NamedTuple):
    """An entry of a subscription's audit. Times are in UTC, without a time zone."""

    number: int
    action: str
    at: datetime
    details: Mapping[str, Any]


class OpenGap(NamedTuple):
    """`number` is that of the newest change that has added to the gap."""

    number: int
    since: datetime


def open_gap(changes: Sequence[Change]) -> OpenGap | None:
    """Return the gaps that nobody has ended, as one."""
    ended = max((change.details["gap"] for change in changes if change.action == END_GAP), default=0)
    gaps = [change for change in changes if change.action in {REOPEN, CONTINUE} and change.number > ended]
    if not gaps:
        return None
    return OpenGap(max(change.number for change in gaps), min(_time(change.details["since"]) for change in gaps))


def last_closing(changes: Sequence[Change]) -> Change | None:
    return max((change for change in changes if change.action == CLOSE), key=lambda change: change.number, default=None)


def gap_start(changes: Sequence[Change], created_at: datetime, longest_transaction: timedelta) -> datetime:
    """Return a time before everything that a closed subscription has missed, and after its earlier gaps."""
    opened_at = max((change.at for change in changes if change.action == REOPEN), default=created_at)
    if (closing := last_closing(changes)) is None:
        return opened_at
    # An event has its time from the beginning of its transaction.
    start = closing.at - longest_transaction
    if oldest_unfinished := closing.details.get("open_since"):
        start = min(start, _time(oldest_unfinished))
    return max(start, opened_at)


def is_bound_to(binding: Binding, receiver: ReceiverIdentity) -> bool:
    """A backup from before the receiver's first start has no id, and is recognised by its location."""
    if binding.name != receiver.name:
        return False
    return (
        binding.database_id == receiver.database_id if receiver.database_id else binding.location == receiver.location
    )


def continues(binding: Binding, earlier_names: Sequence[str], closed: Binding) -> bool:
    """Whether a subscription's receiver had the closed one before.

    The location counts too, because a restored database gets a new id when it binds a new subscription.
    """
    is_same_database = binding.database_id == closed.database_id or binding.location == closed.location
    return is_same_database and closed.name in {binding.name, *earlier_names}


def _time(text: str) -> datetime:
    return parse_time(text, "since").replace(tzinfo=None)
