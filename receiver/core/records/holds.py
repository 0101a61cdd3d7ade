"""The queries for what holds an old task back from being deleted: a task that waits for it, or a receipt.

The features that write these rows explain them, and build further queries from the same fragments. The functions
raise NotCommitted, and are safe to cancel.
"""
# ruff: noqa: S608 - only constants are formatted

from collections.abc import Collection
from functools import partial
from typing import Final

from receiver.core.records.access import RowReader, keyset_pages, sql
from receiver.core.records.join_states import AFTER_PREFIX, MISSING, PENDING, SUCCEEDED, JoinState
from receiver.core.records.outbox.states import (
    AFTER_KEYS,
    CHORDS_AHEAD_S,
    HAS_AFTER_KEYS,
    REQUEST_TEXT,
    RowState,
    is_derived,
)

PAGE_SIZE: Final = 500
_AFTER_KEYS_PAGE_SIZE: Final = 5
"""It is small, because the awaited keys of one row can take more than 1 MB."""

BLOCKED_ROW_OF_JOIN: Final = (
    "receiver_outbox AS o FORCE INDEX (PRIMARY)"
    f" ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id AND o.state = '{RowState.BLOCKED}'"
)
IS_AFTER: Final = f"LEFT(j.join_id, {len(AFTER_PREFIX)}) = '{AFTER_PREFIX}'"
IS_AFTER_IN_QUEUE: Final = f"{IS_AFTER} AND j.queue_id IN ($queue_id, '')"
MEMBERS_WITH_JOINS: Final = (
    "receiver_members AS m FORCE INDEX (by_member)"
    " STRAIGHT_JOIN receiver_joins AS j FORCE INDEX (PRIMARY) ON j.join_id = m.join_id"
)
MEMBERS_AMONG_IDS: Final = (
    f"SELECT DISTINCT m.member_id FROM {MEMBERS_WITH_JOINS} AND j.run = m.run WHERE m.member_id IN ($ids)"
)
FROM_MEMBERS_OF_RUN: Final = "FROM receiver_members FORCE INDEX (PRIMARY) WHERE join_id = $id AND run = $run"
WHERE_BLOCKED: Final = f"FORCE INDEX (by_state) WHERE state = '{RowState.BLOCKED}' AND queue_id = $queue_id"
RECEIPTS_BY_TASK: Final = "FROM receiver_receipts FORCE INDEX (by_task) WHERE queue_id = $queue_id"
RECEIPTS_BY_KEY: Final = "FROM receiver_receipts FORCE INDEX (PRIMARY) WHERE queue_id = $queue_id"
IN_OUTBOX: Final = "FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE queue_id IN ($queue_id, '')"

AFTER_KEYS_PAGE: Final = sql(
    f"SELECT due_at, operation_key, {AFTER_KEYS} FROM receiver_outbox {WHERE_BLOCKED}"
    " AND ($at IS NULL OR due_at > $at OR due_at = $at AND operation_key > $after)"
    f" AND due_at < ADDDATE(UTC_TIMESTAMP(6), INTERVAL {CHORDS_AHEAD_S} SECOND) AND {HAS_AFTER_KEYS}"
    f" ORDER BY due_at, operation_key LIMIT {_AFTER_KEYS_PAGE_SIZE}"
)
MEMBERS_OF_AFTER: Final = sql(f"{MEMBERS_AMONG_IDS} AND {IS_AFTER_IN_QUEUE}")
HELD_BY_FAILURE: Final = sql(
    "SELECT j.changed_at, j.join_id, j.run FROM receiver_joins AS j FORCE INDEX (by_state)"
    f" STRAIGHT_JOIN {BLOCKED_ROW_OF_JOIN}"
    f" WHERE j.state = '{JoinState.HELD}' AND {IS_AFTER_IN_QUEUE} AND j.failed AND NOT j.any_end"
    " AND ($at IS NULL OR j.changed_at > $at OR j.changed_at = $at AND j.join_id > $after)"
    " ORDER BY j.changed_at, j.join_id LIMIT $most"
)
"""A page of the joins with `after` that wait until an operator repairs a failed member."""
FAILED_MEMBERS: Final = sql(
    f"SELECT member_id {FROM_MEMBERS_OF_RUN} AND state NOT IN ('{PENDING}', '{MISSING}', '{SUCCEEDED}') LIMIT $most"
)
ANY_RECEIPT: Final = sql(f"SELECT 1 {RECEIPTS_BY_TASK} LIMIT 1")
_KEYS_WITH_RECEIPTS: Final = sql(
    f"SELECT DISTINCT task_key FROM (SELECT task_key {RECEIPTS_BY_KEY} AND task_key IN ($keys) AND task_key > $after"
    f" ORDER BY task_key LIMIT {PAGE_SIZE}) AS page ORDER BY task_key"
)
# LOCATE saves parsing the requests that have no lineage, and JSON_VALID keeps a damaged one from failing the query.
_LINEAGES: Final = sql(
    f"SELECT operation_key, JSON_VALUE(IF(JSON_VALID({REQUEST_TEXT}), {REQUEST_TEXT}, NULL), '$.payload.lineage')"
    f""" {IN_OUTBOX} AND operation_key IN ($keys) AND LOCATE('"lineage"', request)"""
)


async def find_histories(rows: RowReader, keys: Collection[str]) -> dict[str, str]:
    """Map each key to the first key of its history. A retry by Celery names that as its lineage."""
    lineages = await rows.fetch(_LINEAGES, keys=[key for key in keys if is_derived(key)])
    return {key: key for key in keys} | {key: lineage for key, lineage in lineages if lineage}


async def keys_with_receipts(rows: RowReader, keys: Collection[str]) -> dict[str, str]:
    """Map each of these keys whose history has receipts to the first key of that history."""
    if not keys or not await rows.fetch(ANY_RECEIPT):
        return {}
    history_of = await find_histories(rows, keys)
    pages = keyset_pages(partial(rows.fetch, _KEYS_WITH_RECEIPTS, keys=list(set(history_of.values()))), after="")
    with_receipts = {history async for page in pages for (history,) in page}
    return {key: history for key, history in history_of.items() if history in with_receipts}
