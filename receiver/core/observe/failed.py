"""The one count of failed results, for `status`, the dashboard and the metrics. No I/O.

A result counts as failed, under its last cause, until it is stored or discarded.

Orbit counts the deliveries that have a cause, however many there are. The quarantine has only some of these results,
but knows more about them: what a replay has refused, the new cause after a requested retry, and a discard that Orbit
has not heard of. So the count begins with Orbit's, and each of these facts corrects it.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Self

from orbit.sdk import DeliveryState
from receiver.core.inbox.attempts import RETRYING
from receiver.core.quarantine.refusal import DISCARDED

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.protocol.http.failures import FailureGroup
    from orbit.sdk import DeliveryRecord
    from receiver.core.quarantine.rows import QuarantineEntry

WAITING_STATES: Final = (DeliveryState.PENDING, DeliveryState.LEASED)


@dataclass(slots=True, kw_only=True)
class FailedCounts:
    """The failed results by cause. Those that have expired without one are under None."""

    by_cause: Counter[str | None] = field(default_factory=Counter)
    expired: Counter[str | None] = field(default_factory=Counter)
    """Those of them that have no attempts left."""
    due: Counter[str | None] = field(default_factory=Counter)
    """Those whose next try is under way, or only waits for a receiver."""
    only_quarantined: Counter[str | None] = field(default_factory=Counter)
    """Those that Orbit does not send again, as after a replay."""
    unfinished_discards: int = 0
    """The results that an operator has discarded, and Orbit still has. They do not count as failed."""
    uncounted: str | None = None
    """Why there can be more, or None if the counts are complete."""

    @property
    def total(self) -> int:
        return self.by_cause.total()

    @classmethod
    def in_orbit(cls, groups: Iterable[FailureGroup], expired: Iterable[DeliveryRecord]) -> Self:
        """Begin with Orbit's counts. `groups` lack the expired deliveries without a cause, so all come from a list."""
        counts = cls()
        for group in groups:
            if group.cause == DISCARDED:
                counts.unfinished_discards += group.waiting
            elif group.cause != RETRYING:
                counts.by_cause += Counter({group.cause: group.waiting})
                counts.due += Counter({group.cause: group.due or 0})
        for delivery in expired:
            if delivery.cause == DISCARDED:
                counts.unfinished_discards += 1
            else:
                counts._add(delivery.cause or None, delivery)
        return counts

    def note_discard(self, delivery: DeliveryRecord) -> None:
        """Correct for an unfinished delivery whose result the quarantine has as discarded."""
        if delivery.cause != DISCARDED:
            self._remove(delivery)
            self.unfinished_discards += 1

    def note_entries(self, entries: Sequence[QuarantineEntry], deliveries: Sequence[DeliveryRecord]) -> None:
        """Correct for the open entries of the quarantine, newest first. Only the newest of an event counts."""
        by_id = {delivery.delivery_id: delivery for delivery in deliveries}
        by_event = {delivery.event_id: delivery for delivery in deliveries}
        for entry in {entry.event_id or entry.delivery_id: entry for entry in reversed(entries)}.values():
            self._note_entry(entry, by_id.get(entry.delivery_id) or by_event.get(entry.event_id or ""))

    def _note_entry(self, entry: QuarantineEntry, delivery: DeliveryRecord | None) -> None:
        if delivery is None or is_left_to_quarantine(delivery):
            self.by_cause[entry.cause] += 1
            self.only_quarantined[entry.cause] += 1
            self.due[entry.cause] += entry.is_retry_requested
        # An entry stays open for a while after Orbit has discarded its delivery, or its task has asked for a retry.
        elif _has_failed(delivery) or (delivery.state in WAITING_STATES and not delivery.cause):
            is_unchanged = delivery.cause == entry.cause and not entry.is_retry_requested
            if not is_unchanged:
                self._remove(delivery)
                self._add(entry.cause, delivery, is_requested=entry.is_retry_requested)

    def _add(self, cause: str | None, delivery: DeliveryRecord, *, is_requested: bool = False) -> None:
        self.by_cause[cause] += 1
        self.expired[cause] += delivery.state is DeliveryState.EXPIRED
        self.due[cause] += is_requested or _is_due(delivery)

    def _remove(self, delivery: DeliveryRecord) -> None:
        """Undo Orbit's count of a delivery. The two were read at different times, so no count may fall below zero."""
        if _has_failed(delivery):
            cause = delivery.cause or None
            self.by_cause -= Counter([cause])
            self.expired -= Counter({cause: delivery.state is DeliveryState.EXPIRED})
            self.due -= Counter({cause: _is_due(delivery)})


def is_left_to_quarantine(delivery: DeliveryRecord) -> bool:
    """Whether Orbit does not send the result of an open entry again, although no operator has discarded it."""
    return bool(delivery.missed) or delivery.state is DeliveryState.ACKED or _is_held(delivery)


def _has_failed(delivery: DeliveryRecord) -> bool:
    """Whether `FailedCounts.in_orbit` counts the delivery as failed."""
    if delivery.state is DeliveryState.EXPIRED:
        return delivery.cause != DISCARDED
    return delivery.state in WAITING_STATES and bool(delivery.cause) and delivery.cause not in {RETRYING, DISCARDED}


def _is_held(delivery: DeliveryRecord) -> bool:
    """Whether Orbit keeps the delivery from receivers for some minutes, because a replay has made it."""
    return delivery.state is DeliveryState.LEASED and not (delivery.cause or delivery.attempts)


def _is_due(delivery: DeliveryRecord) -> bool:
    """A delivery also stays LEASED during its backoff, but only with a cause."""
    return delivery.state is DeliveryState.PENDING or (delivery.state is DeliveryState.LEASED and not delivery.cause)
