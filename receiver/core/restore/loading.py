"""Let a starting receiver wait while a dump is half loaded, as when a supervisor restarts it during a restore."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.error_numbers import TABLE_DENIED
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.runtime.logs import get_logger
from receiver.core.records.fence import TABLES

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

_log: Final = get_logger("receiver.restore.loading")


async def wait_for_load(dsn: DSN) -> None:
    """Return when no dump is half loaded. Call this before the tables are checked, because a load drops them.

    Raises NotCommitted at its first query. Safe to cancel.
    """
    async with Lane(dsn, name="receiver-load") as lane:
        try:
            if not await TABLES.is_half_loaded(lane):
                return
        except NotCommitted as error:
            if error.errno != TABLE_DENIED:
                raise
            return  # the check of the tables decides whether the account needs these two
        _log.warning("waiting for a restore", reason=TABLES.loading_reason)
        await TABLES.wait_until(lane, lambda marks: marks.tables == 2 and not marks.differ)
        _log.info("the restore is over")
