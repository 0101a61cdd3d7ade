"""The quarantine for lists of tasks: many rows by their ids, and the discarded ones page by page. Only reads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.app.exactly_once import MARK
from receiver.quarantine.rows import COLUMNS, IS_STORED, MINE, UNSTORED, Quarantine, entry_of
from receiver.records.access import if_migrated, sql

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from receiver.quarantine.rows import Entry

_SMALL_BYTES: Final = 8192

LAST_DISCARDED: Final = sql(
    f"SELECT discarded_at, {COLUMNS} {MINE} AND discarded_at IS NOT NULL"
    " AND (NOT $only_requested OR discarded_at > ADDDATE(UTC_TIMESTAMP(6), 365))"
    " AND ($at IS NULL OR discarded_at < $at OR discarded_at = $at AND delivery_id < $after)"
    f" AND NOT {IS_STORED} ORDER BY discarded_at DESC, delivery_id DESC LIMIT $most"
)
"""A request for a retry has a time in the far future."""
OUTLINES: Final = sql(
    f"SELECT delivery_id, IF(OCTET_LENGTH(event) <= {_SMALL_BYTES}, CAST(event AS BINARY),"
    " CAST(JSON_REMOVE(IF(JSON_VALID(event), event, '{}'),"
    " IF(LOCATE($mark, event), '$.result.payload.body', '$.result'), '$.result.end', '$.result.value') AS BINARY))"
    f" {MINE} AND delivery_id IN ($ids)"
)


class Listing(Quarantine):
    """Without the table, the methods find nothing."""

    async def unstored(self, delivery_ids: Sequence[str]) -> list[Entry]:
        """Return the entries of these deliveries, unless their events are stored."""
        return [entry_of(row) for row in await if_migrated(self._fetch(UNSTORED, ids=list(delivery_ids))) or ()]

    async def last_discarded(
        self, after: tuple[datetime, str] | None, most: int, *, only_requested: bool
    ) -> list[tuple[datetime, Entry]]:
        """Return the discarded entries that are not stored, backwards from a time and an id, each with its time."""
        at, delivery_id = after or (None, "")
        reading = self._fetch(LAST_DISCARDED, at=at, after=delivery_id, most=most, only_requested=only_requested)
        rows = await if_migrated(reading)
        return [(row[0], entry_of(row[1:])) for row in rows or ()]

    async def outlines(self, delivery_ids: Sequence[str]) -> dict[str, str]:
        """Return the events of these deliveries. A large one comes without its value or its arguments."""
        rows = await self._fetch(OUTLINES, ids=list(delivery_ids), mark=MARK)
        return {delivery_id: event.decode(errors="replace") for delivery_id, event in rows}
