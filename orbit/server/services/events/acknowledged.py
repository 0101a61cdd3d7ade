"""List what was acknowledged since a checkpoint, at a cost that depends only on what is new.

Deliveries are neither committed nor acknowledged in the order of their numbers. So a checkpoint stays behind the
transactions that may still run, and names the deliveries before it that are open; see `decide.checkpoint`.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.http.acknowledged import MAX_OPEN, AcknowledgedPage, Checkpoint
from orbit.server.decide.checkpoint import naming, resumed, split
from orbit.server.records import acknowledged as sql
from orbit.server.services.access import not_found, reach

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

PAGE: Final = 5000
SETTLED: Final = timedelta(seconds=25)
"""Several times the budget of a transaction. Nothing is committed before a delivery of this age any more."""


async def list_page(platform: Platform, caller: Caller, subscription_id: str, since: Checkpoint) -> AcknowledgedPage:
    """Return one page. Raises ApiError NOT_FOUND or PERMISSION_DENIED. Safe to cancel."""

    async def work(tx: Transaction) -> AcknowledgedPage:
        row = await tx.fetch_one(sql.GLANCE, {"subscription_id": subscription_id, "end": since.after, "most": 1})
        if row is None:
            raise not_found("subscription")
        namespace_id, application_id, queue_id, now, created_at, changed = row
        reach(caller, namespace_id=namespace_id, application_id=application_id, queue_id=queue_id, what="subscription")
        # After Orbit's own database went back, MySQL uses the numbers again.
        reused = created_at is not None and _ms(created_at) > since.at_ms
        if not (changed or reused or since.open):
            return AcknowledgedPage(event_ids=[], checkpoint=since)
        return await _read(tx, subscription_id, Checkpoint() if reused else since, now)

    return await platform.read(work)


async def _read(tx: Transaction, subscription_id: str, since: Checkpoint, now: datetime) -> AcknowledgedPage:
    of = {"subscription_id": subscription_id}
    if split(since)[1] is not None:
        before = await tx.fetch(sql.OPEN, {**of, "end": since.after, "most": MAX_OPEN + 1})
        since = resumed(since, len(before), MAX_OPEN)
    named, mark = split(since)
    ((count, end),) = await tx.fetch(sql.END, {**of, "after": since.after, "page": PAGE})
    end = end or since.after
    # The open ones first: what is acknowledged meanwhile is then in both lists, and not in neither.
    still_open = sorted(number for (number,) in await tx.fetch(sql.OPEN, {**of, "end": end, "most": MAX_OPEN + 1}))
    ((ids, settled),) = await tx.fetch(sql.BETWEEN, {**of, "after": since.after, "end": end, "before": now - SETTLED})
    event_ids = msgspec.json.decode(ids or "[]", type=list[str])
    if closed := sorted(set(named).difference(still_open)):
        event_ids += [event_id for (event_id,) in await tx.fetch(sql.AMONG, {**of, "numbers": closed})]
    after = settled or since.after
    checkpoint = Checkpoint(
        after=after,
        at_ms=since.at_ms if after == since.after else _ms(now),
        open=naming([number for number in still_open if number <= after], mark, MAX_OPEN),
    )
    following = checkpoint if after == end else Checkpoint(after=end, at_ms=_ms(now + SETTLED))
    return AcknowledgedPage(
        event_ids=event_ids,
        checkpoint=checkpoint,
        recent=after < end,
        next=following if count == PAGE else msgspec.UNSET,
    )


def _ms(moment: datetime) -> int:
    return int(moment.replace(tzinfo=UTC).timestamp() * 1000)
