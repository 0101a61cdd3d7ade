"""Find what must hold pruning and retention back, because the handler has yet to get some results.

Both record up to which time they have deleted, and the receiver then refuses an older result as a probable duplicate.
The functions raise OrbitError and NotCommitted, and are safe to cancel.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.core.records import quarantine, rebuilds
from receiver.core.repair import RepairRefused
from receiver.core.retention.horizon import CLOCK_MARGIN

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.core.records.access import RowReader
    from receiver.core.restore.gap import GapReport


def refuse_while_missed(reports: Iterable[GapReport]) -> None:
    """Raise RepairRefused if an operator can still fetch results that the handler has not had."""
    for report in reports:
        if report.can_be_fetched:
            raise RepairRefused(
                f"the handler has missed results, and a replay needs them ({report.title}); run: receiver status"
            )


async def refuse_during_rebuild(transaction: Transaction, queue_id: str, names: Sequence[str]) -> None:
    """Raise RepairRefused while a rebuild needs the stored results.

    Call it after a transaction's writes, so that a rebuild that begins meanwhile waits for those rows.
    """
    if hold := await rebuilds.read_hold(transaction, queue_id, names):
        raise RepairRefused(hold.reason)


async def before_failing_results(rows: RowReader, limit: datetime | None) -> datetime | None:
    """Return `limit`, or an earlier time that precedes all results in the quarantine that a fix can still store.

    Orbit's deliveries do not show this: a replay gives an old result a new delivery, or leaves it acknowledged.
    """
    limits = [limit] if limit else []
    for (text,) in await rows.fetch(quarantine.FAILING_OCCURRED_AT):
        with suppress(InvalidValue):
            limits.append(parse_any_time(text or "", "occurred_at")[0] - CLOCK_MARGIN)
    return min(limits, default=None)
