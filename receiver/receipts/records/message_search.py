"""Find rows of `receiver_messages` by their key. The functions raise NotCommitted, and are safe to cancel."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from receiver.core.records.access import sql

if TYPE_CHECKING:
    from datetime import datetime

    from receiver.core.records.access import RowReader

_COLUMNS: Final = "source, message_key, received_at"

IN_ONE_SOURCE: Final = sql(f"SELECT {_COLUMNS} FROM receiver_messages WHERE source = $source AND message_key = $key")
IN_ALL_SOURCES: Final = sql(
    f"SELECT /*+ MAX_EXECUTION_TIME(2000) */ {_COLUMNS}"
    " FROM (SELECT DISTINCT source FROM receiver_messages FORCE INDEX (PRIMARY)) AS sources"
    " STRAIGHT_JOIN receiver_messages FORCE INDEX (PRIMARY) USING (source) WHERE message_key = $key ORDER BY source"
)
"""No index begins with the key. So this jumps through the primary key from source to source, and probes each."""


class StoredMessage(NamedTuple):
    source: str
    key: str
    received_at: datetime

    @property
    def task_id(self) -> str:
        """The Celery id or the key that the guide recommends for this message's task."""
        return f"{self.source}:{self.key}"


async def read_messages(rows: RowReader, source: str | None, key: str) -> list[StoredMessage]:
    read = rows.fetch(IN_ALL_SOURCES, key=key) if source is None else rows.fetch(IN_ONE_SOURCE, source=source, key=key)
    return [StoredMessage(*row) for row in await read]
