"""Count the results that cannot be stored, by their causes.

Orbit counts the failed deliveries, as it does for `receiver status`. The quarantine corrects that: it also has what a
replay has refused, and the new cause of a result whose requested retry has failed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.http.search import FOUND_MAX
from orbit.protocol.http.tasks import DeliveryState
from receiver.core.observe.backlog import read_backlog
from receiver.core.quarantine.refusal import DISCARDED
from receiver.core.records.access import if_migrated
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.tracking.deliveries import read_deliveries
from receiver.tracking.state import has_asked_for_retry, shown_cause

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from datetime import datetime

    from orbit.sdk import DeliveryRecord
    from receiver.core.observe.backlog import Backlog
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.tracking.reader import Task, TaskReader

MAX_EXAMPLES: Final = 3


class FailedResults(NamedTuple):
    """The results with one cause. Only `total` includes those for which the quarantine has had no room."""

    cause: str
    total: int
    being_retried: int
    last_failed_at: datetime | None
    examples: Sequence[Task]
    """Each has another handler."""


async def read_failed_results(reader: TaskReader) -> tuple[list[FailedResults], Backlog]:
    """Return the failed results of all causes, and the backlog with Orbit's counts. Raises what `TaskReader` raises."""
    entries, deliveries = await _read_quarantined(reader)
    # Last, so that a result which is stored meanwhile does not count both in Orbit and as an acknowledged entry.
    backlog = await read_backlog(reader.client, reader.settings.subscription_id, reader.quarantine)
    entries_by_cause: defaultdict[str, list[QuarantineEntry]] = defaultdict(list)
    for entry in entries:
        entries_by_cause[shown_cause(entry.cause)].append(entry)
    chosen = [example for of_cause in entries_by_cause.values() for example in _choose_examples(of_cause)]
    examples = await reader.tasks_from_quarantine(chosen[:FOUND_MAX])
    results = [
        FailedResults(
            cause=cause,
            total=total,
            being_retried=sum(entry.is_retry_requested for entry in entries_by_cause[cause]),
            last_failed_at=_last_failure(entries_by_cause[cause], reader.now),
            examples=[task for task in examples if task.status.cause == cause],
        )
        for cause, total in count_by_cause(backlog.failing, entries, deliveries).items()
    ]
    return results, backlog


async def _read_quarantined(reader: TaskReader) -> tuple[list[QuarantineEntry], dict[str, DeliveryRecord]]:
    """Return the entries of the results that still fail, and their deliveries by id."""
    entries = await if_migrated(reader.quarantine.list_open(2 * MAX_EVENTS)) or []
    delivery_ids = [entry.delivery_id for entry in entries]
    found = await read_deliveries(reader.client, reader.settings.subscription_id, delivery_ids)
    deliveries = {delivery.delivery_id: delivery for delivery in found}
    # These were refused by a replay, or have been stored since the entries were read.
    acknowledged = {delivery.delivery_id for delivery in found if delivery.state is DeliveryState.ACKED}
    stored = acknowledged - {entry.delivery_id for entry in await reader.quarantine.find_unstored(list(acknowledged))}
    unstored = (entry for entry in entries if entry.delivery_id not in stored)
    return [entry for entry in unstored if _is_still_failing(deliveries.get(entry.delivery_id))], deliveries


def count_by_cause(
    failing: Mapping[str | None, int], entries: Sequence[QuarantineEntry], deliveries: Mapping[str, DeliveryRecord]
) -> Counter[str]:
    """Add the quarantine's entries to Orbit's counts, `failing`, so that each result counts once. No I/O."""
    only_in_orbit: Counter[str] = Counter()
    for cause, count in failing.items():
        if cause != DISCARDED:
            only_in_orbit[shown_cause(cause)] += count
    in_both = [delivery for entry in entries if (delivery := deliveries.get(entry.delivery_id))]
    only_in_orbit -= Counter(shown_cause(delivery.cause or None) for delivery in in_both if _is_counted(delivery))
    return only_in_orbit + Counter(shown_cause(entry.cause) for entry in entries)


def _is_still_failing(delivery: DeliveryRecord | None) -> bool:
    """An entry stays open for a while after Orbit has discarded its delivery, or its task has asked for a retry."""
    if delivery is None or delivery.missed:
        return True
    return not (delivery.state is DeliveryState.DISCARDED or has_asked_for_retry(delivery))


def _is_counted(delivery: DeliveryRecord) -> bool:
    is_unacknowledged = delivery.state is not DeliveryState.ACKED
    return delivery.state is DeliveryState.EXPIRED or (is_unacknowledged and bool(delivery.cause))


def _choose_examples(entries: Sequence[QuarantineEntry]) -> list[QuarantineEntry]:
    by_handler = {entry.handler or "": entry for entry in entries}
    return [by_handler[handler] for handler in sorted(by_handler)[:MAX_EXAMPLES]]


def _last_failure(entries: Sequence[QuarantineEntry], now: datetime) -> datetime | None:
    # During a request, `last_seen_at` can be the end of a worker's lease.
    times = (min(now, entry.last_seen_at.replace(tzinfo=UTC)) for entry in entries if not entry.is_retry_requested)
    return max(times, default=None)
