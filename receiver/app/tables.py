"""Check at startup that the tables of an optional feature, such as Celery's result backend, exist and are writable.

Otherwise, a worker would only find out after it has run a task, when it cannot store the outcome.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.mysql.errors import COLUMN_DENIED, NO_SUCH_TABLE, TABLE_DENIED, NotCommitted
from receiver.core.records.privileges import write_nothing
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.setup import StartRefused

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sqlalchemy import Table

    from orbit.mysql.pool import LanePool


async def check_tables(lanes: LanePool, feature: str, tables: Sequence[Table]) -> None:
    """Raise StartRefused if the `feature` could not write one of its tables. No data is changed.

    Any other failure is raised as NotCommitted or CommitUnconfirmed. Safe to cancel.
    """
    missing, denied = [], []
    for table in tables:
        try:
            await lanes.run(partial(write_nothing, table), budget_s=CALL_TIMEOUT_S)
        except NotCommitted as error:
            if error.errno == NO_SUCH_TABLE:
                missing.append(table.name)
            elif error.errno in {TABLE_DENIED, COLUMN_DENIED}:
                denied.append(table.name)
            else:
                raise
    if denied:  # with privileges on single tables, MySQL does not tell whether a table exists
        raise StartRefused(
            f"{feature} needs SELECT, INSERT and UPDATE on {', '.join(denied)}; run `receiver migrate` if you"
            " have not yet, and grant these privileges to the receiver's account"
        )
    if missing:
        raise StartRefused(
            f"{feature} needs {', '.join(missing)}, which the database lacks; run `receiver migrate` or"
            " Django's migrate"
        )
