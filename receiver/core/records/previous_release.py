"""The *old form* of `receiver_retries`, which releases up to 0.13.0 keep in the quarantine's own columns.

| fact               | old form                                                              |
| ------------------ | --------------------------------------------------------------------- |
| a pending request  | `times_seen = 0`, or for a discarded row, the largest `discarded_at`  |
| its lease          | `last_seen_at` is in the future                                       |
| the note           | the last line of `detail`                                             |
| an unknown type    | `detail` begins with the exception's class                            |

0.13.0 runs beside this release during a deploy, and knows only that form. If a request lacked it, 0.13.0's discard
could not withdraw the request, and its retention would delete the event. So each change writes both forms. Where they
differ, the old one is therefore the later, and is *adopted*. The same adopts the rows from before the migration, which
the migrating account may not write.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from receiver.core.records.access import sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.core.records.access import RowReader

PAGE_SIZE: Final = 1000
MAX_DETAIL: Final = 430
"""The characters of `detail` before the note, which has the rest of the column's 500."""

# No message of an exception has a tab.
_NOTE_START: Final = "'\n\tRetry requested at '"
_NOTE_MIDDLE: Final = "' after refusal '"
_LARGEST_TIME: Final = "TIMESTAMP '9999-12-31 00:00:00'"
_HAS_NOTE: Final = f"LOCATE({_NOTE_START}, q.detail) > 0"
_NOTED_TIME: Final = f"SUBSTRING_INDEX(SUBSTRING_INDEX(q.detail, {_NOTE_START}, -1), {_NOTE_MIDDLE}, 1)"
_NOTED_REFUSALS: Final = f"IF({_HAS_NOTE}, CAST(SUBSTRING_INDEX(q.detail, ' ', -1) AS UNSIGNED), NULL)"
_IS_REQUESTED: Final = f"IF(q.discarded_at IS NULL, q.times_seen = 0, q.discarded_at = {_LARGEST_TIME})"

# The columns of the quarantine `q` as they are without the old form.
DETAIL: Final = f"SUBSTRING_INDEX(q.detail, {_NOTE_START}, 1)"
TIMES_SEEN: Final = f"IF(q.times_seen = 0, COALESCE({_NOTED_REFUSALS}, 1), q.times_seen)"
LAST_SEEN_AT: Final = f"IF({_IS_REQUESTED}, LEAST(q.last_seen_at, UTC_TIMESTAMP(6)), q.last_seen_at)"

_OLD_FORM: Final = {
    "requested_at": f"IF({_HAS_NOTE}, CAST({_NOTED_TIME} AS DATETIME(6)), NULL)",
    "refusals": _NOTED_REFUSALS,
    "pending": _IS_REQUESTED,
    "leased_until": f"IF({_IS_REQUESTED} AND q.last_seen_at > UTC_TIMESTAMP(6), q.last_seen_at, NULL)",
    "unknown_type": "LOCATE('NoRoute', q.detail) = 1",
}
"""How to read each column of `receiver_retries` from the old form."""
# A missing row says the same as one with only NULL and 0.
_DIFFERS: Final = " OR ".join(
    f"NOT (({old}) <=> {f'COALESCE(r.{name}, 0)' if name in {'pending', 'unknown_type'} else f'r.{name}'})"
    for name, old in _OLD_FORM.items()
)
_KEY: Final = "consumer_name, queue_id, delivery_id"
_BOTH_TABLES: Final = f"receiver_quarantine AS q LEFT JOIN receiver_retries AS r USING ({_KEY})"
_WHERE_CHOSEN: Final = "WHERE $scope AND delivery_id IN ($ids)"

_LOCK: Final = sql(f"SELECT 1 FROM receiver_quarantine FORCE INDEX (PRIMARY) {_WHERE_CHOSEN} FOR UPDATE")
_ADOPT: Final = sql(
    f"INSERT INTO receiver_retries ({_KEY}, {', '.join(_OLD_FORM)}) SELECT * FROM (SELECT /*+ INDEX(q PRIMARY) */"
    f" {_KEY}, {', '.join(f'{old} AS old_{name}' for name, old in _OLD_FORM.items())}"
    f" FROM {_BOTH_TABLES} {_WHERE_CHOSEN} AND ({_DIFFERS})) AS adopted"
    f" ON DUPLICATE KEY UPDATE {', '.join(f'{name} = adopted.old_{name}' for name in _OLD_FORM)}"
)
# An assignment sees those before it, so each column is changed after all that depend on it.
_REMOVE_OLD_FORM: Final = sql(
    f"UPDATE /*+ INDEX(q PRIMARY) */ receiver_quarantine AS q SET last_seen_at = {LAST_SEEN_AT},"
    f" times_seen = {TIMES_SEEN}, detail = {DETAIL},"
    f" discarded_at = IF(discarded_at = {_LARGEST_TIME}, UTC_TIMESTAMP(6), discarded_at) {_WHERE_CHOSEN}"
)
_ADD_OLD_FORM: Final = sql(
    f"UPDATE /*+ INDEX(q PRIMARY) */ receiver_quarantine AS q JOIN receiver_retries AS r USING ({_KEY}) SET"
    " q.times_seen = IF(pending AND discarded_at IS NULL, 0, times_seen),"
    f" q.discarded_at = IF(pending AND discarded_at IS NOT NULL, {_LARGEST_TIME}, discarded_at),"
    " q.last_seen_at = COALESCE(leased_until, last_seen_at),"
    " q.detail = IF(requested_at IS NULL, detail,"
    f" CONCAT(LEFT(detail, {MAX_DETAIL}), {_NOTE_START}, requested_at, {_NOTE_MIDDLE}, refusals)) {_WHERE_CHOSEN}"
)
_ACTIVE_THAT_DIFFER: Final = sql(
    f"SELECT /*+ INDEX(q by_state) */ delivery_id FROM {_BOTH_TABLES}"
    f" WHERE $scope AND (discarded_at IS NULL OR discarded_at = {_LARGEST_TIME}) AND ({_DIFFERS})"
    f" UNION SELECT delivery_id FROM {_BOTH_TABLES} WHERE $scope AND pending = 1 AND ({_DIFFERS})"
)
"""Look only at the rows that are open, or have a request in either form."""
_PAGE: Final = sql(
    f"SELECT /*+ INDEX(q PRIMARY) */ delivery_id, {_DIFFERS} FROM {_BOTH_TABLES}"
    " WHERE $scope AND delivery_id > $after ORDER BY delivery_id LIMIT $most"
)


@asynccontextmanager
async def both_forms(tx: Transaction, scope: Mapping[str, str], delivery_ids: Collection[str]) -> AsyncIterator[None]:
    """Lock these rows of the quarantine, and let the block see and change only their new form. Safe to cancel."""
    chosen = {**scope, "ids": list(delivery_ids)}
    await tx.together((_LOCK, chosen), (_ADOPT, chosen), (_REMOVE_OLD_FORM, chosen))
    yield
    await tx.execute(_ADD_OLD_FORM, chosen)


class Adopter:
    """Adopts the rows that no change of this release touches, for a running receiver.

    `check` must refuse a transaction during a restore, because a dump could not insert a row that is already there.
    """

    def __init__(self, rows: RowReader, check: Callable[[Transaction], Awaitable[object]]) -> None:
        self._rows, self._check = rows, check
        self._after: str | None = ""
        """The position of the one pass over all rows, or None after it. It finds the notes of discarded rows."""

    async def adopt(self) -> None:
        """Adopt all requests and open rows, and one page of the others. Raises DatabaseError. Safe to cancel."""
        after = self._after
        page = [] if after is None else await self._rows.fetch(_PAGE, after=after, most=PAGE_SIZE)
        ids = {delivery_id for delivery_id, differs in page if differs}
        ids.update(delivery_id for (delivery_id,) in await self._rows.fetch(_ACTIVE_THAT_DIFFER))
        chosen = {**self._rows.scope, "ids": list(ids)}

        async def work(tx: Transaction) -> None:
            await tx.together((_LOCK, chosen), (_ADOPT, chosen))
            await self._check(tx)

        if ids:
            await self._rows.lane.run(work, budget_s=self._rows.budget_s)
        self._after = page[-1][0] if len(page) == PAGE_SIZE else None


# 0.13.0 keeps no periods without a handler; see `records.unhandled`. But each of its starts notes a changed handler.
_LAST_CHANGE: Final = sql("SELECT value, updated_at FROM receiver_state WHERE $scope AND name = 'configured_handler'")


async def adopt_period(
    tx: Transaction, scope: Mapping[str, str], since: datetime | None, *, is_known: bool
) -> tuple[datetime | None, datetime | None]:
    """Return the beginning of the open period, and its end if 0.13.0 has started with a handler since.

    Unless the period `is_known`, it began when 0.13.0 started without the handler that it had before.
    """
    handler_name, changed_at = await tx.fetch_one(_LAST_CHANGE, dict(scope)) or (None, None)
    if not is_known and handler_name == "":
        return changed_at, None
    return since, changed_at if since and changed_at and handler_name and changed_at > since else None
