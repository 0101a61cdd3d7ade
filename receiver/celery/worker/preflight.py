"""What a worker with our result backend checks before it takes a task: its tables, and the workers beside it."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kombu.exceptions import OperationalError

from orbit.mysql.errors import COLUMN_DENIED, NO_SUCH_TABLE, TABLE_DENIED, NotCommitted
from orbit.mysql.statement import Statement
from orbit.runtime.exceptions import class_name
from orbit.runtime.logs import get_logger
from receiver.app.extension import StartRefused
from receiver.celery.control import peers
from receiver.celery.sending.refused import NotOffered
from receiver.records.schema import receiver_joins, receiver_members, receiver_outbox, receiver_results
from receiver.records.state import CALL_S

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sqlalchemy import Table

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

_TABLES: Final = (receiver_outbox, receiver_results, receiver_joins, receiver_members)
_NAMED: Final = 10

_log: Final = get_logger(__name__)


async def check_tables(lanes: LanePool, feature: str = "the result backend", tables: Sequence[Table] = _TABLES) -> None:
    """Raise StartRefused if a feature could not write its tables, such as the end of a task that has run.

    Also raises NotCommitted and CommitUnconfirmed. Safe to cancel.
    """
    missing, denied = [], []
    for table in tables:
        try:
            await lanes.run(partial(_use_without_rows, table), budget_s=CALL_S)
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


async def _use_without_rows(table: Table, transaction: Transaction) -> None:
    """MySQL checks the privileges also for a statement that finds no row."""
    columns = ", ".join(f"`{column.name}`" for column in table.c)
    unchanged = ", ".join(f"`{column.name}` = `{column.name}`" for column in table.c)
    await transaction.together(
        (Statement(f"INSERT INTO {table.name} ({columns}) SELECT {columns} FROM {table.name} WHERE FALSE"), {}),
        (Statement(f"UPDATE {table.name} SET {unchanged} WHERE FALSE"), {}),
    )


async def check_peers(celery: Any) -> None:
    """Raise StartRefused beside a worker of 0.6.0, which would acknowledge the ends that have no result.

    Workers with another backend only cause a warning. Each rolling deploy that changes the backend has them, and could
    never end if the new workers refused to start. After a cancellation, the question runs on in its thread.
    """
    if not celery.conf.worker_enable_remote_control:
        return
    try:
        found = await asyncio.to_thread(peers.ask, celery)
    except Exception as error:  # noqa: BLE001 - a serializer can raise anything, and no task depends on remote control
        reason = str(error) if isinstance(error, NotOffered | OperationalError) else class_name(error)
        _log.warning("other workers not asked", reason=reason, todo="see that all workers have this result backend")
        return
    if found.old:
        raise StartRefused(
            f"workers of 0.6.0 still run this application's tasks ({', '.join(found.old[:_NAMED])}). They cannot use"
            " the result backend receiver.celery:Backend, so chords would never end, and a person's decision would not"
            " reach Celery. Stop them first, or deploy this release with your earlier result backend, and change that"
            " in a second deploy. If senders already have this backend, the chords that those workers take meanwhile"
            " never end, so stop them now"
        )
    if found.with_other_backend:
        _log.warning(
            "workers have another result backend",
            workers=", ".join(found.with_other_backend[:_NAMED]),
            effect="the tasks that they run stay PENDING in this backend, and a chord with such a member never ends",
            todo="finish the deploy, and send no chords until then",
        )
