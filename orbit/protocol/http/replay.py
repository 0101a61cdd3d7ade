"""Requests and responses for reading a subscription's frozen events again: first their ids, then the wanted texts."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.http.acknowledged import Number
from orbit.protocol.http.tasks import DeliveryState, Id, Page, Time

READ_MAX: Final = 1000
EARLIER_GAP: Final = 0
"""The number of the gap before a subscription's creation."""


class ReplaySource(StrEnum):
    """Which events are listed. No source has those whose delivery a person has discarded."""

    ACKNOWLEDGED = "acknowledged"
    SUBSCRIBED = "subscribed"
    """All since the subscription was created, acknowledged or not."""
    EARLIER = "earlier"
    """Those of the application's own tasks from before the subscription, unless given up. This needs tasks:read."""
    GAP = "gap"
    """Those that it has missed while it was closed, of any application. There are none once the gap is ended."""
    GIVEN_UP = "given_up"
    """Those that EARLIER and GAP no longer have, because their gap was ended without them."""


class Gap(Struct, frozen=True, kw_only=True):
    """A subscription may have missed events `since` this time. `number` identifies the gap."""

    number: Number
    since: Time


class EndGap(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/gap/end. A later gap than that with this number stays.

    `fetched` says whether its events were fetched or given up. Giving them up needs events:manage, and discards the
    deliveries that are held for a replay.
    """

    number: Number
    fetched: bool | UnsetType = UNSET


class ReplayEntry(Struct, frozen=True, gc=False, kw_only=True):
    """An event without its text. One from before the subscription has no delivery."""

    event_id: Id
    occurred_at: Time
    delivery_id: Id | UnsetType = UNSET


class ReplayPage(Page, frozen=True, kw_only=True):
    """GET /v1/subscriptions/{subscription_id}/events. A page can be empty although more follow.

    `examined` counts the deliveries or tasks behind this page. The first page has their `total`, which stops at a
    limit. Retention has removed tasks that finished up to `removed_until`. `gap` is that of a closing, and `earlier`
    that of the results from before the subscription. Each is there until it is ended.
    """

    entries: list[ReplayEntry]
    examined: int
    total: int | UnsetType = UNSET
    removed_until: Time | UnsetType = UNSET
    gap: Gap | UnsetType = UNSET
    earlier: Gap | UnsetType = UNSET


class ReadEvents(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/events/read."""

    event_ids: Annotated[list[Id], Meta(min_length=1, max_length=READ_MAX)]


class EventTexts(Struct, frozen=True, kw_only=True):
    """The texts for the first ids, as many as fit and at least one. Null: there is no such event for this caller."""

    texts: list[str | None]

    def __repr__(self) -> str:
        return f"EventTexts({len(self.texts)})"


class RemovedEvents(Struct, frozen=True, kw_only=True):
    """GET /v1/subscriptions/{subscription_id}/removed: the last acknowledged events that retention has removed."""

    entries: list[ReplayEntry]


class RecordEvents(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/events/record: the state that these events' deliveries shall have.

    With ACKED, `cause` replaces the cause of each delivery, and `after_discard` says that the consumer had given up
    these events before it stored them.
    """

    event_ids: Annotated[list[Id], Meta(min_length=1, max_length=READ_MAX)]
    state: DeliveryState
    cause: str | UnsetType = UNSET
    after_discard: bool | UnsetType = UNSET


class RecordedEvents(Struct, frozen=True, kw_only=True):
    """The id of each event's delivery, by the event's id. An event is absent if there is none for this caller."""

    delivery_ids: dict[Id, Id]
