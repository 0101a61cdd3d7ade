"""Add what the quarantine knows of each cause of failed results: examples of their tasks, and the last failure."""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.protocol.http.search import FOUND_MAX
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.tracking.state import shown_cause

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.tracking.reader import Task, TaskReader

MAX_EXAMPLES: Final = 3


class CauseDetails(NamedTuple):
    last_failed_at: datetime | None = None
    examples: Sequence[Task] = ()
    """Each has another handler."""


async def read_cause_details(reader: TaskReader) -> dict[str, CauseDetails]:
    """Return the details by `shown_cause`. Raises what `TaskReader` raises."""
    entries_by_cause: defaultdict[str, list[QuarantineEntry]] = defaultdict(list)
    for entry in await reader.quarantine.list_open(2 * MAX_EVENTS):
        entries_by_cause[shown_cause(entry.cause)].append(entry)
    chosen = [example for entries in entries_by_cause.values() for example in _choose_examples(entries)]
    examples = await reader.tasks_from_quarantine(chosen[:FOUND_MAX])
    return {
        cause: CauseDetails(_last_failure(entries), [task for task in examples if task.status.cause == cause])
        for cause, entries in entries_by_cause.items()
    }


def _choose_examples(entries: Sequence[QuarantineEntry]) -> list[QuarantineEntry]:
    by_handler = {entry.handler or "": entry for entry in entries}
    return [by_handler[handler] for handler in sorted(by_handler)[:MAX_EXAMPLES]]


def _last_failure(entries: Sequence[QuarantineEntry]) -> datetime | None:
    # `last_seen_at` is not exact during a request; see `receiver.core.records.old_requests`.
    times = (entry.last_seen_at.replace(tzinfo=UTC) for entry in entries if not entry.is_retry_requested)
    return max(times, default=None)
