"""Delete what is left of results that were never stored: their copies in the quarantine, and their outbox rows.

The row of a discarded event is the record of that decision. So it stays while Orbit has the event, or a delivery or a
replay could store the result after all.

The functions raise DatabaseError, and are safe to cancel.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from receiver.core.records import quarantine
from receiver.core.records.holds import keys_with_receipts
from receiver.core.records.outbox import pruning as outbox
from receiver.core.restore.lost_tasks import find_removed_tasks
from receiver.core.retention.removal import split_into_batches

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.quarantine.rows import QuarantineEntry
    from receiver.core.records.access import RowReader
    from receiver.core.records.outbox.rows import OutboxEntry


async def split_removable_discards(
    rows: RowReader, entries: Sequence[QuarantineEntry], in_orbit: Collection[str], *, has_outbox: bool
) -> list[list[QuarantineEntry]]:
    """Return the discarded entries that can go, in batches for one transaction each.

    `in_orbit` has the ids of the events that Orbit still has.
    """
    staying = await keys_with_receipts(rows, [entry.key for entry in entries if entry.key])
    removable = [entry for entry in entries if entry.event_id not in in_orbit and entry.key not in staying]
    sizes = dict(await rows.fetch(quarantine.DISCARDED_SIZES, ids=[entry.delivery_id for entry in removable]))
    keys = [entry.key for entry in removable if entry.key]
    request_sizes = await outbox.read_request_sizes(rows, keys) if has_outbox else Counter[str]()
    sized_entries = ((entry, sizes.get(entry.delivery_id, 0) + request_sizes[entry.key or ""]) for entry in removable)
    return list(split_into_batches(sized_entries))


async def remove_discarded(
    scope: Mapping[str, str], entries: Sequence[QuarantineEntry], tx: Transaction, *, has_outbox: bool
) -> int:
    """Delete one batch of `split_removable_discards` with its outbox rows. Return the number of deleted entries."""
    keys = [entry.key for entry in entries if entry.key] if has_outbox else []
    task_ids = [entry.task_id for entry in entries if entry.task_id]
    outbox_rows = await outbox.lock_submitted(tx, scope["queue_id"], keys, task_ids)
    count = 0
    if ids := [entry.delivery_id for entry in entries if entry.task_id not in outbox_rows.busy]:
        count = (await tx.execute(quarantine.REMOVE_DISCARDED, {**scope, "ids": ids})).rowcount
    await outbox.delete(tx, [row for row in outbox_rows.locked if row.task_id not in outbox_rows.busy])
    return count


async def find_unanswered(
    client: OrbitClient, rows: RowReader, entries: list[OutboxEntry], removed_until: Callable[[], Awaitable[str | None]]
) -> list[OutboxEntry]:
    """Of these outbox rows without a result, return those that can go, because Orbit has deleted their tasks.

    Also raises CannotReadTasks and OrbitError.
    """
    removed = await find_removed_tasks(client, entries, removed_until)
    staying = await keys_with_receipts(rows, [row.key for row in removed])
    return [row for row in removed if row.key not in staying]
