"""Find out what a receiver has missed while its subscription was closed. Orbit keeps that *gap* until it is ended.

Nothing fetches a gap by itself, because other code may have done the handler's work meanwhile. The functions raise
OrbitError and NotCommitted, and are safe to cancel.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.protocol.http.replay import ReplaySource
from orbit.protocol.json.values import parse_time
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.protocol.http.replay import ReplayPage
    from orbit.sdk import OrbitClient

MAX_PAGES: Final = 20
"""A gap can be months long, so it is only counted this far."""


class GapReport(NamedTuple):
    """`listed` counts the events that Orbit has no acknowledgement for, and `missed` those that are not stored either.

    Without `is_complete`, there can be more. `may_be_removed` says that retention has deleted tasks of that time.
    """

    number: int
    since: str
    listed: int
    missed: int
    is_complete: bool
    may_be_removed: bool

    @property
    def can_be_fetched(self) -> bool:
        return bool(self.listed) or not self.is_complete

    @property
    def is_empty(self) -> bool:
        return not (self.can_be_fetched or self.may_be_removed)

    @property
    def title(self) -> str:
        when = f"while the subscription was closed, since {self.since}"
        if self.missed:
            results = "1 result was" if self.missed == 1 else f"{self.missed:,} results were"
            return f"{'' if self.is_complete else 'At least '}{results} missed {when}"
        if self.listed and self.is_complete:
            return f"A restore could lose results of a closed subscription unnoticed, since {self.since}"
        return f"Results may have been missed {when}"

    @property
    def advice(self) -> str:
        if not self.can_be_fetched:
            return "Orbit's retention has removed tasks of that time, so check your rows. To accept any loss, run:"
        if self.is_complete and not self.missed:
            return "They are stored, but Orbit has no record of that. To add it, run:"
        return (
            "They do not arrive by themselves, so your handler can get them after newer ones. If other code has done"
            " its work meanwhile, give them up with `receiver dismiss`. To store them, run:"
        )

    @property
    def command(self) -> str:
        return "receiver replay --gap" if self.can_be_fetched else "receiver dismiss"


def may_be_removed(page: ReplayPage) -> bool:
    """Whether Orbit's retention has deleted tasks that ended after the gap of this page began."""
    if page.gap is UNSET or page.removed_until is UNSET:
        return False
    return parse_time(page.removed_until, "removed_until") >= parse_time(page.gap.since, "since")


async def read_gap(
    client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str
) -> GapReport | None:
    """Return the subscription's gap, or None if it has none."""
    # Asking for a task id that does not exist keeps the page empty.
    page = await client.list_replay(subscription_id, task_id="0" * 32)
    if (gap := page.gap) is UNSET:
        return None
    names = await read_names(lanes, scope, await client.get_subscription(subscription_id))
    listed = stored = 0
    after = None
    for _ in range(MAX_PAGES):
        page = await client.list_replay(subscription_id, source=ReplaySource.GAP, after=after)
        event_ids = [entry.event_id for entry in page.entries]
        listed += len(event_ids)
        stored += len((await read_exemptions(lanes, scope, names.others, event_ids)).stored)
        if (after := page.next or None) is None:
            break
    return GapReport(gap.number, gap.since, listed, listed - stored, after is None, may_be_removed(page))


async def end_gap_if_empty(
    client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str
) -> GapReport | None:
    """Return the gap if an operator must decide about it. Otherwise end it, so that nobody searches it again."""
    gap = await read_gap(client, lanes, scope, subscription_id)
    if gap is None or not gap.is_empty:
        return gap
    await client.end_gap(subscription_id, gap.number, fetched=True)
    return None
