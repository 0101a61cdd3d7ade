"""Decide which closed subscription a receiver returns to, and what it has missed. No SQL, no clock.

A **gap** is the time for which a receiver's subscription was closed. It has the events without a delivery since then,
and the *missed* deliveries, which the closing has discarded. It lasts until a consumer ends it.

The results from before a subscription's creation are its **earlier** gap, which is listed and ended apart. It is only
recorded if the application had such results.

0.12.0 did not reopen a subscription, but created another one. That one **continues** the closed one. Its gap begins
with the creation of the closed one, because it has no record of what that one has acknowledged.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.protocol.http.tasks import Binding, ReceiverIdentity

# The actions in the audit.
CLOSE: Final = "subscription.close"
REOPEN: Final = "subscription.reopen"
CONTINUE: Final = "subscription.continue"
END_GAP: Final = "subscription.end_gap"
END_EARLIER: Final = "subscription.end_earlier"
DISCARD: Final = "deliveries.discard"


class LastClosing(NamedTuple):
    """When a subscription was closed, the operation key that it had, and when its oldest unfinished delivery began."""

    at: datetime
    operation_key: str | None = None
    unfinished_since: datetime | None = None


class GapKind(StrEnum):
    """Why the results were missed."""

    CLOSED = "CLOSED"
    REPLACED = "REPLACED"
    """The subscription continues the one with the gap's `closed_id`."""
    EARLIER = "EARLIER"
    """The subscription did not exist yet."""


class Ending(StrEnum):
    """What has become of a gap's results."""

    FETCHED = "FETCHED"
    GIVEN_UP = "GIVEN_UP"


class Gap(NamedTuple):
    """A later gap has a higher `number`. An ended one lacks its `ending` if the consumer did not name it.

    Times are in UTC, without a time zone.
    """

    number: int
    kind: GapKind
    missed_since: datetime
    missed_until: datetime
    closed_id: str | None = None
    ended_at: datetime | None = None
    ending: Ending | None = None


class OpenGap(NamedTuple):
    """`number` is that of the newest gap."""

    number: int
    since: datetime


def open_gap(gaps: Sequence[Gap]) -> OpenGap | None:
    """Return the gaps of closings that nobody has ended, as one."""
    if not (unended := [gap for gap in of_closings(gaps) if gap.ended_at is None]):
        return None
    return OpenGap(max(gap.number for gap in unended), min(gap.missed_since for gap in unended))


def of_closings(gaps: Sequence[Gap]) -> list[Gap]:
    return [gap for gap in gaps if gap.kind is not GapKind.EARLIER]


def earlier_gap(gaps: Sequence[Gap]) -> Gap | None:
    return next((gap for gap in gaps if gap.kind is GapKind.EARLIER), None)


def first_missed_at(gaps: Sequence[Gap]) -> datetime:
    """Return the time before which an event without a delivery is an earlier one. Later, a closing has caused that."""
    return min((gap.missed_since for gap in of_closings(gaps)), default=datetime.max)  # noqa: DTZ901


def gap_start(
    closing: LastClosing, gaps: Sequence[Gap], created_at: datetime, longest_transaction: timedelta
) -> datetime:
    """Return a time before everything that a closed subscription has missed, and after its earlier gaps."""
    opened_at = max((gap.missed_until for gap in gaps if gap.kind is GapKind.CLOSED), default=created_at)
    # An event has its time from the beginning of its transaction.
    start = closing.at - longest_transaction
    return max(min(start, closing.unfinished_since or start), opened_at)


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
