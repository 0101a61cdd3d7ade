"""Record the gaps of a subscription, in the caller's transaction; see `decide.gap`."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.protocol.events.event import RESULT_EVENT_TYPES, STATE_OF
from orbit.protocol.http.replay import EARLIER_GAP
from orbit.protocol.json.values import format_time
from orbit.server.decide import gap as decide
from orbit.server.decide.gap import Ending, Gap, GapKind
from orbit.server.records import gaps as sql
from orbit.server.records import subscriptions
from orbit.server.records.deliveries import CLOCK, DISCARD
from orbit.server.records.replay import HELD
from orbit.server.services import audit

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.replay import EndGap
    from orbit.protocol.http.tasks import EventType, ReceiverIdentity
    from orbit.server.records.subscriptions import SubscriptionRow
    from orbit.server.services.caller import Caller

DISCARD_PAGE: Final = 100
"""Each discard writes an entry of the audit."""


async def read_own(tx: Transaction, caller: Caller) -> list[SubscriptionRow]:
    """Return the caller's subscriptions on its queue, oldest first."""
    owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id, "queue_id": caller.queue_id}
    rows = map(subscriptions.row_of, await tx.fetch_whole(subscriptions.LIST, owner))
    return sorted(rows, key=lambda row: (row.created_at, row.subscription_id))


async def find_closed(tx: Transaction, caller: Caller, key: str, receiver: ReceiverIdentity) -> str | None:
    """Return the id of the receiver's newest subscription, if that is closed. `key` is its operation key."""
    for row in reversed(await read_own(tx, caller)):
        if row.binding is not None:
            if decide.is_bound_to(row.binding, receiver):
                return row.subscription_id if row.closed else None
        elif row.closing is not None and row.closing.operation_key == key:
            return row.subscription_id  # its receiver has never started, so only the key tells whose it was
    return None


async def note_earlier(
    tx: Transaction, caller: Caller, subscription_id: str, event_types: Sequence[EventType], created_at: datetime
) -> None:
    """Record the earlier gap of a new subscription, if the application has results. The queue must be locked."""
    owner = {"queue_id": caller.queue_id, "application_id": caller.application_id}
    states = [STATE_OF[event_type] for event_type in event_types if event_type in RESULT_EVENT_TYPES]
    times = [at for state in states for (at,) in await tx.fetch(sql.OLDEST_IN_STATE, {**owner, "state": state})]
    if times:
        await sql.write_gap(tx, subscription_id, Gap(EARLIER_GAP, GapKind.EARLIER, min(times), created_at))


async def reopen(
    tx: Transaction, caller: Caller, row: SubscriptionRow, settings: dict[str, str | int], transaction_s: float
) -> None:
    """Give a closed and locked subscription the `settings` of a new one, and begin its gap."""
    assert row.closing is not None, "it is closed"
    gaps = await sql.read_gaps(tx, row.subscription_id)
    since = decide.gap_start(row.closing, gaps, row.created_at, timedelta(seconds=transaction_s))
    await tx.execute(sql.OPEN_AGAIN, {**settings, "subscription_id": row.subscription_id})
    await _begin(tx, caller, row.subscription_id, GapKind.CLOSED, since)


async def continue_closed(tx: Transaction, caller: Caller, row: SubscriptionRow) -> None:
    """Let a locked subscription continue each closed one that its receiver had before, unless it does already."""
    older = [other for other in await read_own(tx, caller) if other.closed and other.created_at < row.created_at]
    if row.binding is None or not older:
        return
    continued = {gap.closed_id for gap in await sql.read_gaps(tx, row.subscription_id)}
    names = row.earlier_names
    for closed in reversed(older):  # the names of a newer one can lead to an older one
        if closed.subscription_id in continued or not (
            closed.binding and decide.continues(row.binding, names, closed.binding)
        ):
            continue
        names = tuple(dict.fromkeys((*names, *closed.earlier_names)))
        await tx.execute(
            sql.COPY_REMOVED, {"subscription_id": row.subscription_id, "closed_id": closed.subscription_id}
        )
        await _begin(
            tx, caller, row.subscription_id, GapKind.REPLACED, closed.created_at, closed_id=closed.subscription_id
        )
    if names != row.earlier_names:
        await tx.execute(subscriptions.SET_EARLIER_NAMES, {"id": row.subscription_id, "earlier_names": " ".join(names)})


async def discard_held(tx: Transaction, caller: Caller, subscription_id: str, number: int, after: int) -> int | None:
    """Discard the held deliveries of a gap on one page, so that what a replay has left is not sent after giving up.

    The subscription must be locked. Return where the next page begins, or None.
    """
    gaps = await sql.read_gaps(tx, subscription_id)
    if not _can_end(gaps, number):
        return None
    rows = await tx.fetch(HELD, {"subscription_id": subscription_id, "number": after, "page": DISCARD_PAGE})
    first_missed_at = decide.first_missed_at(gaps)
    held = {
        delivery_no: delivery_id
        for _, occurred_at, delivery_id, delivery_no, is_held in rows
        if is_held and (occurred_at < first_missed_at) == (number == EARLIER_GAP)
    }
    if held:
        await tx.execute(DISCARD, {"delivery_nos": list(held)})
    for delivery_id in held.values():
        await audit.note(tx, caller, decide.DISCARD, delivery_id, {"gap": number})
    return int(rows[-1][3]) if len(rows) == DISCARD_PAGE else None


async def end(tx: Transaction, caller: Caller, row: SubscriptionRow, request: EndGap) -> None:
    """End the earlier gap of a locked subscription, or its others unless one has begun since the caller has looked."""
    subscription_id = row.subscription_id
    gaps = await sql.read_gaps(tx, subscription_id)
    if not _can_end(gaps, request.number):
        return
    ending = None if request.fetched is UNSET else Ending.FETCHED if request.fetched else Ending.GIVEN_UP
    details = {"ending": ending.value} if ending else {}
    if request.number == EARLIER_GAP:
        # It has no row if the subscription had no earlier results, but an ending is recorded all the same.
        to_end = [decide.earlier_gap(gaps) or Gap(EARLIER_GAP, GapKind.EARLIER, row.created_at, row.created_at)]
        await audit.note(tx, caller, decide.END_EARLIER, subscription_id, details)
    else:
        to_end = [gap for gap in decide.of_closings(gaps) if gap.ended_at is None]
        # Nodes of 0.14.0 read `gap` from this entry.
        await audit.note(tx, caller, decide.END_GAP, subscription_id, {"gap": request.number, **details})
    ((now,),) = await tx.fetch(CLOCK)
    for gap in to_end:
        await sql.write_gap(tx, subscription_id, gap._replace(ended_at=now, ending=ending))


def _can_end(gaps: Sequence[Gap], number: int) -> bool:
    if number == EARLIER_GAP:
        return (earlier := decide.earlier_gap(gaps)) is None or earlier.ended_at is None
    return (newest := decide.open_gap(gaps)) is not None and newest.number == number


async def _begin(
    tx: Transaction,
    caller: Caller,
    subscription_id: str,
    kind: GapKind,
    since: datetime,
    *,
    closed_id: str | None = None,
) -> None:
    action = decide.REOPEN if kind is GapKind.CLOSED else decide.CONTINUE
    # Nodes of 0.14.0 read the gap from this entry, and take the entry's number for the gap's.
    details = {"since": format_time(since)} | ({} if closed_id is None else {"closed_id": closed_id})
    await audit.note(tx, caller, action, subscription_id, details)
    ((number,),) = await tx.fetch(sql.LAST_AUDIT_NO)
    ((now,),) = await tx.fetch(CLOCK)
    await sql.write_gap(tx, subscription_id, Gap(number, kind, since, now, closed_id))
