"""Find the results that the handler has not had, and that never arrive by themselves; see `MissedKind`.

Nothing fetches them unasked, because other code may have done the handler's work. They are reported until an operator
fetches them or gives them up. The functions raise OrbitError and NotCommitted, and are safe to cancel.
"""

from __future__ import annotations

from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.protocol.http.replay import ReplaySource
from orbit.protocol.json.values import format_time, parse_time
from orbit.sdk import ErrorCode, HTTPError
from receiver.core.records import event_sql, unhandled
from receiver.core.records.access import RowReader
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.replay import Gap, ReplayPage
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings

MAX_PAGES: Final = 20
"""A gap can be months long, so once a result is found, it is only counted this far."""
MAX_UNHANDLED: Final = 1000
NO_TASK: Final = "0" * 32
"""Asking for this task keeps a page empty."""


class MissedKind(StrEnum):
    """Each value is also the option of `replay` and `dismiss` that names these results."""

    EARLIER = "earlier"
    GAP = "gap"
    UNHANDLED = "unhandled"

    @property
    def when(self) -> str:
        return _WHEN[self]


_WHEN: Final = {
    MissedKind.EARLIER: "before the subscription was created",
    MissedKind.GAP: "while the subscription was closed",
    MissedKind.UNHANDLED: "while no handler was set",
}


class Count(NamedTuple):
    """`listed` counts the events that nothing covers yet, and `missed` those that no handler has had.

    Without `is_complete`, there can be more.
    """

    listed: int
    missed: int
    is_complete: bool

    @property
    def text(self) -> str:
        return f"{'' if self.is_complete else 'at least '}{self.missed:,}"


class GapReport(NamedTuple):
    """`number` is that of Orbit's gap. `may_be_removed` says that retention has deleted tasks of that time."""

    kind: MissedKind
    since: str
    found: Count
    number: int | None = None
    may_be_removed: bool = False

    @property
    def missed(self) -> int:
        return self.found.missed

    @property
    def can_be_fetched(self) -> bool:
        return bool(self.found.listed) or not self.found.is_complete

    @property
    def is_empty(self) -> bool:
        return not (self.can_be_fetched or self.may_be_removed)

    @property
    def title(self) -> str:
        when = f"{self.kind.when}, since {self.since}"
        if self.missed:
            results = "result was" if self.missed == 1 else "results were"
            return f"{self.found.text.capitalize()} {results} missed {when}"
        if self.found.listed and self.found.is_complete:
            return f"A restore could lose results unnoticed that ended {when}"
        return f"Results may have been missed {when}"

    @property
    def advice(self) -> str:
        if not self.can_be_fetched:
            return "Orbit's retention has removed tasks of that time, so check your rows. To accept any loss, run:"
        if self.found.is_complete and not self.missed:
            return "They are stored, but Orbit has no record of that. To add it, run:"
        permission = " with the permission tasks:read" if self.kind is MissedKind.EARLIER else ""
        return (
            "They do not arrive by themselves, so your handler can get them after newer ones. If other code has done"
            f" its work for them, give them up with `receiver dismiss --{self.kind}`. To fetch them{permission}, run:"
        )

    @property
    def command(self) -> str:
        return f"receiver {'replay' if self.can_be_fetched else 'dismiss'} --{self.kind}"


def may_be_removed(page: ReplayPage, gap: Gap) -> bool:
    """Whether Orbit's retention has deleted tasks that ended after this gap began."""
    if page.removed_until is UNSET:
        return False
    return parse_time(page.removed_until, "removed_until") >= parse_time(gap.since, "since")


async def find_missed(client: OrbitClient, lanes: Lane | LanePool, settings: ConsumeSettings) -> list[GapReport]:
    """Return the reports about which an operator must decide. Changes nothing."""
    has_handler = settings.handler is not None
    reports = await read_reports(client, lanes, settings.scope, settings.subscription_id, has_handler=has_handler)
    return [report for report in reports if not report.is_empty]


async def read_reports(
    client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str, *, has_handler: bool
) -> list[GapReport]:
    """Return a report for each kind that is open, also if it is empty.

    Without a handler, here or in the binding, only the gap counts, because no rows of the user are missing.
    """
    page = await client.list_replay(subscription_id, task_id=NO_TASK)
    subscription = await client.get_subscription(subscription_id)
    has_handler = has_handler or bool(subscription.binding and subscription.binding.handler)
    earlier_names = (await read_names(lanes, scope, subscription)).others
    reports = []
    for kind, gap in ((MissedKind.EARLIER, has_handler and page.earlier), (MissedKind.GAP, page.gap)):
        if gap:
            found = await count_unstored(
                client, lanes, scope, subscription_id, ReplaySource(kind), earlier_names=earlier_names
            )
            reports.append(GapReport(kind, gap.since, found, gap.number, may_be_removed(page, gap)))
    if has_handler:
        read = partial(_read_unhandled, scope, (*earlier_names, scope["consumer_name"]))
        reports += await lanes.read(read, budget_s=CALL_TIMEOUT_S)
    return reports


async def count_unstored(
    client: OrbitClient,
    lanes: Lane | LanePool,
    scope: Mapping[str, str],
    subscription_id: str,
    source: ReplaySource,
    *,
    earlier_names: Sequence[str],
    since: datetime | None = None,
) -> Count:
    """Count the events of a source. Without the permission for it, the count is 0 and incomplete."""
    listed = stored = pages = 0
    after = None
    while pages < MAX_PAGES:
        try:
            page = await client.list_replay(subscription_id, source=source, since=since, after=after)
        except HTTPError as error:
            if source is not ReplaySource.EARLIER or error.code != ErrorCode.PERMISSION_DENIED:
                raise
            break
        demos = await _find_demos(lanes, scope, [entry.event_id for entry in page.entries])
        event_ids = [entry.event_id for entry in page.entries if entry.event_id not in demos]
        listed += len(event_ids)
        stored += len((await read_exemptions(lanes, scope, earlier_names, event_ids)).stored)
        if (after := page.next or None) is None:
            return Count(listed, listed - stored, is_complete=True)
        pages += bool(listed)
    return Count(listed, listed - stored, is_complete=False)


async def _find_demos(lanes: Lane | LanePool, scope: Mapping[str, str], event_ids: list[str]) -> set[str]:
    """Return the results of `receiver demo` among these. It may have stored them under any name."""
    rows = RowReader(lanes, scope, CALL_TIMEOUT_S)
    scopes = await rows.fetch(event_sql.SELECT_SCOPES) if event_ids else []
    names = [name for name, queue_id in scopes if queue_id == scope["queue_id"]]
    return {event_id for (event_id,) in await rows.fetch(unhandled.DEMOS_AMONG, names=names, event_ids=event_ids)}


async def _read_unhandled(scope: Mapping[str, str], names: Sequence[str], tx: Transaction) -> list[GapReport]:
    found, times = 0, []
    for name in names:
        name_scope = {**scope, "consumer_name": name}
        remaining = await unhandled.read_remaining(tx, name_scope)
        if count := await unhandled.count(tx, name_scope, remaining, MAX_UNHANDLED):
            found += count
            times.append(remaining.since)
    if not found:
        return []
    return [GapReport(MissedKind.UNHANDLED, format_time(min(times)), Count(found, found, found < MAX_UNHANDLED))]


async def end_empty(client: OrbitClient, subscription_id: str, reports: Iterable[GapReport]) -> list[GapReport]:
    """End the gaps that are empty, so that nobody searches them again. Return the other reports."""
    to_decide = []
    for report in reports:
        if not report.is_empty:
            to_decide.append(report)
        elif report.number is not None:
            await client.end_gap(subscription_id, report.number, fetched=True)
    return to_decide


async def end_gap_if_empty(
    client: OrbitClient, lanes: Lane | LanePool, scope: Mapping[str, str], subscription_id: str
) -> GapReport | None:
    """For a receiver that is bound: end its empty gaps, and return the first report that is left."""
    reports = await read_reports(client, lanes, scope, subscription_id, has_handler=False)
    return next(iter(await end_empty(client, subscription_id, reports)), None)
