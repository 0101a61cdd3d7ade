"""The *old form* of `receiver_retries`, which releases up to 0.14.0 keep in the quarantine's own columns.

| fact               | old form                                                              |
| ------------------ | --------------------------------------------------------------------- |
| a pending request  | `times_seen = 0`, or for a discarded row, the largest `discarded_at`  |
| its lease          | `last_seen_at` is in the future                                       |
| the note           | the last line of `detail`                                             |
| an unknown type    | `detail` begins with the exception's class                            |

Rows from before `receiver_retries` have only that form, and the migrating account may not write them. So a receiver
*adopts* them when it starts, and each change first adopts its own rows. A missing old form says nothing.

A receiver of 0.14.0 withdraws each request that lacks the old form. So each change still writes it, with
`_ADD_OLD_FORM`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from receiver.core.records.access import sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping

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
_TO_ADOPT: Final = f"(r.pending IS NULL OR {_HAS_NOTE} OR {_IS_REQUESTED}) AND ({_DIFFERS})"
"""Each change rewrites the old form. So one that differs is from a release that only had this form, and is later."""
_KEY: Final = "consumer_name, queue_id, delivery_id"
_BOTH_TABLES: Final = f"receiver_quarantine AS q LEFT JOIN receiver_retries AS r USING ({_KEY})"
_WHERE_CHOSEN: Final = "WHERE $scope AND delivery_id IN ($ids)"

_LOCK: Final = sql(f"SELECT 1 FROM receiver_quarantine FORCE INDEX (PRIMARY) {_WHERE_CHOSEN} FOR UPDATE")
_ADOPT: Final = sql(
    f"INSERT INTO receiver_retries ({_KEY}, {', '.join(_OLD_FORM)}) SELECT * FROM (SELECT /*+ INDEX(q PRIMARY) */"
    f" {_KEY}, {', '.join(f'{old} AS old_{name}' for name, old in _OLD_FORM.items())}"
    f" FROM {_BOTH_TABLES} {_WHERE_CHOSEN} AND {_TO_ADOPT}) AS adopted"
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
_PAGE: Final = sql(
    f"SELECT /*+ INDEX(q PRIMARY) */ delivery_id, {_TO_ADOPT} FROM {_BOTH_TABLES}"
    " WHERE $scope AND delivery_id > $after ORDER BY delivery_id LIMIT $most"
)


@asynccontextmanager
async def both_forms(tx: Transaction, scope: Mapping[str, str], delivery_ids: Collection[str]) -> AsyncIterator[None]:
    """Lock these rows of the quarantine, and let the block see and change only their new form. Safe to cancel."""
    chosen = {**scope, "ids": list(delivery_ids)}
    await tx.together((_LOCK, chosen), (_ADOPT, chosen), (_REMOVE_OLD_FORM, chosen))
    yield
    await tx.execute(_ADD_OLD_FORM, chosen)


async def adopt_all(rows: RowReader, check: Callable[[Transaction], Awaitable[object]]) -> None:
    """Adopt the whole quarantine, page by page. Raises DatabaseError. Safe to cancel and to repeat.

    `check` must refuse a transaction during a restore, because a dump could not insert a row that is already there.
    """

    async def adopt(delivery_ids: list[str], tx: Transaction) -> None:
        chosen = {**rows.scope, "ids": delivery_ids}
        await tx.together((_LOCK, chosen), (_ADOPT, chosen))
        await check(tx)

    async for page in rows.pages(_PAGE, PAGE_SIZE):
        if delivery_ids := [delivery_id for delivery_id, is_to_adopt in page if is_to_adopt]:
            await rows.lane.run(partial(adopt, delivery_ids), budget_s=rows.budget_s)
