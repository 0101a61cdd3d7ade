"""The one count of failed results, for `status`, the dashboard and the metrics. No I/O.

A result counts as failed, under its last cause, until it is stored or discarded.

Orbit counts the deliveries that have a cause, however many there are. The quarantine has only some of these results,
but each failure and discard is written there first, and some never reach Orbit: a replay and a requested retry have no
lease to release, and a discard needs a permission. So **where the quarantine has a result, its entry is counted instead
of the delivery.** Only a discard counts on either side.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Self

from orbit.sdk import DeliveryState
from receiver.core.inbox.attempts import RETRYING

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
            if group.discarded:
                counts.unfinished_discards += group.waiting
            elif group.cause != RETRYING:
                counts.by_cause += Counter({group.cause: group.waiting})
                counts.due += Counter({group.cause: group.due})
        for delivery in expired:
            if delivery.discarded:
                counts.unfinished_discards += 1
            else:
                counts._add(delivery.cause or None, delivery)
        return counts

    def note_discards(self, deliveries: Iterable[DeliveryRecord]) -> None:
        """Count these unfinished deliveries as discarded, because their entries are."""
        for delivery in deliveries:
            self._remove(delivery)
            self.unfinished_discards += not delivery.discarded

    def note_entries(self, entries: Sequence[QuarantineEntry], deliveries: Sequence[DeliveryRecord]) -> None:
        """Count the open entries instead of their deliveries. They come newest first, and an event counts once."""
        by_id = {delivery.delivery_id: delivery for delivery in deliveries}
        by_event = {delivery.event_id: delivery for delivery in deliveries}
        for entry in {entry.event_id or entry.delivery_id: entry for entry in reversed(entries)}.values():
            if delivery := by_id.get(entry.delivery_id) or by_event.get(entry.event_id or ""):
                # An entry stays open for a while after Orbit has discarded its delivery, or its task has asked for a
                # retry.
                if delivery.discarded or _is_counting_down(delivery):
                    continue
                self._remove(delivery)
            sent = None if delivery is None or is_left_to_quarantine(delivery) else delivery
            self._add(entry.cause, sent, is_requested=entry.is_retry_requested)

    def _add(self, cause: str | None, delivery: DeliveryRecord | None, *, is_requested: bool = False) -> None:
        """Count a result. Without a delivery, Orbit does not send it again."""
        self.by_cause[cause] += 1
        self.only_quarantined[cause] += delivery is None
        self.expired[cause] += delivery is not None and delivery.state is DeliveryState.EXPIRED
        self.due[cause] += is_requested or (delivery is not None and _is_due(delivery))

    def _remove(self, delivery: DeliveryRecord) -> None:
        """Undo Orbit's count of a delivery. The two were read at different times, so no count may fall below zero."""
        if _has_failed(delivery):
            cause = delivery.cause or None
            self.by_cause -= Counter([cause])
            self.expired -= Counter({cause: delivery.state is DeliveryState.EXPIRED})
            self.due -= Counter({cause: _is_due(delivery)})


def is_left_to_quarantine(delivery: DeliveryRecord) -> bool:
    """Whether Orbit does not send the result of an open entry again, although no operator has discarded it."""
    return bool(delivery.missed or delivery.held) or delivery.state is DeliveryState.ACKED


def _has_failed(delivery: DeliveryRecord) -> bool:
    """Whether `FailedCounts.in_orbit` counts the delivery as failed."""
    is_waiting = delivery.state in WAITING_STATES and bool(delivery.cause) and not _is_counting_down(delivery)
    return (is_waiting or delivery.state is DeliveryState.EXPIRED) and not delivery.discarded


def _is_counting_down(delivery: DeliveryRecord) -> bool:
    return delivery.state in WAITING_STATES and delivery.cause == RETRYING


def _is_due(delivery: DeliveryRecord) -> bool:
    """A delivery also stays LEASED during its backoff, but only with a cause."""
    return delivery.state is DeliveryState.PENDING or (delivery.state is DeliveryState.LEASED and not delivery.cause)
