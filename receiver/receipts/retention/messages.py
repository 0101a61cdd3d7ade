"""Delete the old rows of `receiver_messages`, in which `first_time` records each message to recognise duplicates.

Their age is measured by the database's clock. This works without Orbit.

A batch skips locked rows (SKIP LOCKED), so it cannot be part of a deadlock. An open transaction can have locked a row,
for example after a late duplicate of its message. That row stays until a later pass.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from receiver.core.records.access import LONG_AGO, RowReader, execute_each
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.retention.common import run_paced
from receiver.receipts.records import old_messages

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.core.retention.common import Commit

BATCH_SIZE: Final = 200
"""Even with the longest keys, a transaction then writes about half a megabyte into the binary log."""
COUNTED_AT_ONCE: Final = 50_000


class OldMessages:
    """The messages that are older than `period`.

    The methods raise DatabaseError, and are safe to cancel and repeat.
    """

    def __init__(self, lane: Lane | LanePool, period: timedelta) -> None:
        self._rows = RowReader(lane, {}, CALL_TIMEOUT_S)
        self._period = period

    async def exist(self) -> bool:
        """Return whether there is any old message. This only needs the SELECT privilege."""
        return await self._end_of_page(LONG_AGO, await self._cutoff(), most=1) is not None

    async def count(self) -> int:
        """Return the number of old messages. This only needs the SELECT privilege."""
        count, after, before = 0, LONG_AGO, await self._cutoff()
        while until := await self._end_of_page(after, before, most=COUNTED_AT_ONCE):
            ((in_page,),) = await self._rows.fetch(old_messages.COUNT, after=after, until=until)
            count, after = count + in_page, until
        return count

    async def remove(self, commit: Commit) -> int:
        """Delete the old messages that are not locked, and return their number."""
        count, since, before = 0, LONG_AGO, await self._cutoff()
        while times := await run_paced(commit(partial(_delete_batch, since, before))):
            count, since = count + len(times), times[-1]
        return count

    async def _cutoff(self) -> datetime:
        return await self._rows.now() - self._period

    async def _end_of_page(self, after: datetime, before: datetime, *, most: int) -> datetime | None:
        rows = await self._rows.fetch(old_messages.END_OF_PAGE, after=after, before=before, most=most)
        end: datetime | None = rows[0][0]
        return end


async def _delete_batch(since: datetime, before: datetime, tx: Transaction) -> list[datetime]:
    rows = await tx.fetch(old_messages.LOCK, {"since": since, "before": before, "most": BATCH_SIZE})
    await execute_each(tx, old_messages.DELETE, rows)
    return [received_at for _, _, received_at in rows]
