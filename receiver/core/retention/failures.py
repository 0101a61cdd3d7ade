"""Delete the stored exceptions and retries of events that have left the quarantine."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.core.records import failures, retries
from receiver.core.records.access import execute_each, keyset_pages
from receiver.core.retention.common import run_paced
from receiver.core.retention.removal import split_into_batches

if TYPE_CHECKING:
    from orbit.mysql.statement import Statement
    from receiver.core.records.access import RowReader
    from receiver.core.retention.common import Commit

PAGE_SIZE: Final = 500

_log: Final = get_logger("receiver.repair.prune.failures")  # users' filters know this name


async def remove_orphaned_failures(rows: RowReader, commit: Commit) -> bool:
    """Delete those in the scope of `rows`. Raises DatabaseError. Safe to cancel and to repeat.

    Return False after a warning that the account lacks DELETE. Pruning goes on without these rows.
    """
    try:
        await _remove_orphans(rows, commit, failures.PAGE, failures.DELETE)
        await _remove_orphans(rows, commit, retries.PAGE, retries.DELETE)
    except NotCommitted as error:
        if error.errno != TABLE_DENIED:
            raise
        todo = "grant the account SELECT and DELETE on receiver_failures and receiver_retries"
        _log.warning("old tracebacks not removed", todo=todo)
        return False
    return True


async def _remove_orphans(rows: RowReader, commit: Commit, read_page: Statement, delete: Statement) -> None:
    """A row of a page has the parameters for `delete`, and then a size if it is an orphan."""
    scope = rows.scope["consumer_name"], rows.scope["queue_id"]
    async for page in keyset_pages(partial(rows.fetch, read_page, most=PAGE_SIZE), after=""):
        orphans: list[tuple[tuple[Any, ...], int]] = [((*scope, *key), size) for *key, size in page if size is not None]
        for batch in split_into_batches(orphans):
            await run_paced(commit(partial(execute_each, statement=delete, rows=batch)))
