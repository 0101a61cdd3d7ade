"""Delete the stored exceptions of events that have left the quarantine, whichever release has removed them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import TABLE_DENIED, NotCommitted
from orbit.runtime.logs import get_logger
from receiver.core.records import failures
from receiver.core.records.access import execute_each, keyset_pages
from receiver.core.retention.common import run_paced
from receiver.core.retention.removal import split_into_batches

if TYPE_CHECKING:
    from receiver.core.records.access import RowReader
    from receiver.core.retention.common import Commit

PAGE_SIZE: Final = 500

_log: Final = get_logger("receiver.repair.prune.failures")  # users' filters know this name


async def remove_orphaned_failures(rows: RowReader, commit: Commit) -> bool:
    """Delete those in the scope of `rows`. Raises DatabaseError. Safe to cancel and to repeat.

    Pruning goes on without the table or a privilege on it, because an account may be older than the table. Return False
    after a warning that the account lacks DELETE.
    """
    scope = rows.scope["consumer_name"], rows.scope["queue_id"]
    async for page in keyset_pages(partial(rows.fetch_if_migrated, failures.PAGE, most=PAGE_SIZE), after=""):
        orphans: list[tuple[tuple[Any, ...], int]] = [
            ((*scope, delivery_id, failed_at), size) for delivery_id, failed_at, size in page if size is not None
        ]
        for batch in split_into_batches(orphans):
            try:
                await run_paced(commit(partial(execute_each, statement=failures.DELETE, rows=batch)))
            except NotCommitted as error:
                if error.errno != TABLE_DENIED:
                    raise
                _log.warning("old tracebacks not removed", todo="grant the account DELETE on receiver_failures")
                return False
    return True
