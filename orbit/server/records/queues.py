"""The SQL for the settings of queues."""

from typing import Final

from sqlalchemy import bindparam, func, select, update

from orbit.mysql.statement import Statement, bound, compile_statement, compile_whole, same
from orbit.server.records.tables import namespaces, queues

_SETTINGS: Final = [column for column in queues.c if column.name != "kinds_by_name"]
_NAMED: Final = select(*_SETTINGS, namespaces.c.name.label("namespace")).join_from(
    queues, namespaces, queues.c.namespace_id == namespaces.c.namespace_id
)
COLUMNS: Final = _NAMED.selected_columns.keys()
READ: Final = compile_statement(_NAMED.where(same(queues, "queue_id")))
ALL: Final = compile_whole(_NAMED)
KINDS_BY_NAME: Final = compile_statement(select(queues.c.kinds_by_name).where(same(queues, "queue_id")))
EXISTS: Final = compile_statement(select(queues.c.queue_id).where(same(queues, "queue_id", "namespace_id")))
LOCK: Final = compile_statement(
    select(queues.c.namespace_id, func.utc_timestamp(6)).where(same(queues, "queue_id")).with_for_update()
)
"""Wait for the open ledgers of a queue, and block new ones. So later claims see a change."""


def _set(**values: object) -> Statement:
    return compile_statement(update(queues).where(queues.c.queue_id == bindparam("id")).values(values))


SET_PAUSED: Final = _set(**bound(queues, "paused"))
SET_PAUSED_NAMES: Final = _set(**bound(queues, "paused_names"))
SET_KINDS_BY_NAME: Final = _set(**bound(queues, "kinds_by_name"))
SET_LIMITS: Final = _set(**bound(queues, "concurrency_limit", "start_limit", "start_window_ms"))
SET_RETENTION: Final = _set(**bound(queues, "retention_days"))
COUNT_SUBSCRIPTION: Final = _set(subscriptions=queues.c.subscriptions + 1)
"""Count a creation or a reopening, so that a ledger that has waited for the lock notices it."""
