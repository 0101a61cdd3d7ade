"""Find the events that need not be stored again: those that are already stored, discarded or pruned.

Such an event is *exempt*: no check reports it as lost, and no replay fetches it. But a discard only counts unless
Orbit knows that it is outdated; see `receiver.core.restore.deliveries.find_retried`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple

from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import event_sql
from receiver.core.records.access import RowReader
from receiver.core.records.state import CALL_TIMEOUT_S, pruned_until, removed_until

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool


class Exemptions(NamedTuple):
    """What the receiver's database knows about some events, under the receiver's current name and its earlier ones.

    `pruned_until` is the time up to which events were deleted from the inbox on purpose. `removed_until` is the time up
    to which retention had deleted tasks in Orbit. It only explains an event that neither side has. If Orbit still has
    an older event, that one is not exempt.
    """

    stored: set[str]
    discarded: set[str]
    pruned_until: datetime | None
    removed_until: datetime | None = None

    def is_removed_by_retention(self, occurred_at: datetime | None) -> bool:
        """Whether retention explains that neither the inbox nor Orbit has an event of this time."""
        return bool(self.removed_until and occurred_at and occurred_at <= self.removed_until)

    def reason_for(
        self, event_id: str, occurred_at: datetime | None
    ) -> Literal["duplicate", "discarded", "pruned"] | None:
        """Return why an event need not be stored now, or None."""
        if event_id in self.stored:
            return "duplicate"
        if event_id in self.discarded:
            return "discarded"
        return "pruned" if self.pruned_until and occurred_at and occurred_at <= self.pruned_until else None


async def read_exemptions(
    lanes: Lane | LanePool, scope: Mapping[str, str], earlier_names: Sequence[str], event_ids: Collection[str]
) -> Exemptions:
    """Find out which of these events are stored or discarded, and up to when tasks were pruned.

    Raises NotCommitted if the database fails. Safe to cancel.
    """
    scopes = [{**scope, "consumer_name": name} for name in (scope["consumer_name"], *earlier_names)]
    stored: set[str] = set()
    discarded: set[str] = set()
    prune_times, removal_times = [], []
    for name_scope in scopes:
        unstored = [event_id for event_id in event_ids if event_id not in stored]
        rows = await RowReader(lanes, name_scope, CALL_TIMEOUT_S).fetch(event_sql.STORED_IDS, event_ids=unstored)
        stored.update(row[0] for row in rows)
    if unstored := [event_id for event_id in event_ids if event_id not in stored]:
        for name_scope in scopes:
            discarded |= await Quarantine(lanes, **name_scope).discarded_among(unstored)
            # Read these after the inbox, because a prune records its time before it deletes rows. In the other order,
            # an event that is pruned in between would look lost.
            prune_times.append(await lanes.read(partial(pruned_until, scope=name_scope), budget_s=CALL_TIMEOUT_S))
            removal_times.append(await lanes.read(partial(removed_until, scope=name_scope), budget_s=CALL_TIMEOUT_S))
    return Exemptions(stored, discarded, _latest(prune_times), _latest(removal_times))


def _latest(times: Sequence[datetime | None]) -> datetime | None:
    return max((time for time in times if time is not None), default=None)
