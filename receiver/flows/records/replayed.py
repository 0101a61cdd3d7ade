"""Read the rows of the outbox that a replay has written, for `receiver.flows.derived_tasks`."""
# ruff: noqa: S608 - only constants are formatted

from typing import Final

from receiver.core.records.access import sql
from receiver.core.records.outbox.states import HAS_AFTER_KEYS, REQUEST_BYTES, RowState
from receiver.core.records.outbox.transitions import WHERE_KEYS

REQUESTS: Final = sql(
    f"SELECT operation_key, {REQUEST_BYTES}, row_id FROM receiver_outbox FORCE INDEX (PRIMARY) {WHERE_KEYS}"
)
BLOCKED_BY_AFTER: Final = sql(
    f"SELECT operation_key FROM receiver_outbox FORCE INDEX (PRIMARY) {WHERE_KEYS}"
    f" AND state = '{RowState.BLOCKED}' AND {HAS_AFTER_KEYS}"
)
"""The rows with `after` that no receiver has checked yet. A replayed result cannot release these."""
