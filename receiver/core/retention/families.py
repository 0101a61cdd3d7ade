"""Delete the rows that order a task and its manual retries, once their results have left the inbox."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.core.inbox.retries import Standing
from receiver.core.records import event_sql, families
from receiver.core.records.access import execute_each, keyset_pages
from receiver.core.retention.common import run_paced
from receiver.core.retention.removal import BATCH_SIZE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from receiver.core.records.access import RowReader
    from receiver.core.retention.common import Commit

_log: Final = get_logger("receiver.repair.prune.families")


async def remove_orphaned_families(
    rows: RowReader, commit: Commit, find_in_orbit: Callable[[list[str]], Awaitable[Collection[str]]] | None
) -> None:
    """Delete those in the scope of `rows`. Raises DatabaseError and OrbitError. Safe to cancel and to repeat.

    While Orbit has a family, an operator can still resolve or retry one of its tasks. So the row of a success stays
    until `find_in_orbit` no longer finds its event, and for good if Orbit cannot be asked. A failure that is gone
    outdates nothing, because further results are later.

    Pruning goes on without the privilege, because an account may be older than these rows.
    """
    names = families.name_range(rows.scope["consumer_name"])
    fetch = partial(rows.fetch, families.PAGE, before=names["before"], most=BATCH_SIZE)
    async for page in keyset_pages(fetch, after=names["after"]):
        highest = {name: Standing.parse(value) for name, value in page}
        event_ids = [result.event_id for result in highest.values()]
        needed = {event_id for (event_id,) in await rows.fetch(event_sql.STORED_IDS, event_ids=event_ids)}
        successes = {result.event_id for result in highest.values() if result.is_success}
        if pruned := sorted(successes - needed):
            needed.update(pruned if find_in_orbit is None else await find_in_orbit(pruned))
        queue_id = rows.scope["queue_id"]
        if orphans := [(queue_id, name, value) for name, value in page if highest[name].event_id not in needed]:
            try:
                await run_paced(commit(partial(execute_each, statement=families.DELETE, rows=orphans)))
            except NotCommitted as error:
                if error.errno != TABLE_DENIED:
                    raise
                _log.warning("old order of retries not removed", todo="grant the account DELETE on receiver_state")
                return
