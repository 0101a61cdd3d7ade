"""Fill a queue with tasks that have ended, much faster than workers could."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from orbit.mysql.connection.session import is_oceanbase
from orbit.server.records.tables import tasks
from tests.support.database.admin import session, sql

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

RAISED = {"exception": "KeyError", "line": "shop/tasks.py:14"}
MIXED = "CASE MOD(n, 20) WHEN 0 THEN 'FAILED' WHEN 1 THEN 'NEEDS_REVIEW' WHEN 2 THEN 'CANCELLED' ELSE 'SUCCEEDED' END"
HANDLERS = "ELT(1 + MOD(n, 3), 'invoice.send', 'order.ship', 'stock.sync')"


async def add_ended(
    dsn: DSN,
    model: str,
    numbers: range,
    *,
    state: str = MIXED,
    handler: str = HANDLERS,
    ago_s: str = "120 + MOD(n * 7919, 80000)",
    said: dict[str, str] = RAISED,
) -> None:
    """Copy the task `model` for each number `n`, with the SQL in `state`, `handler` and `ago_s`.

    Each was due a minute after its submission, waited MOD(n, 5) seconds, and ran two. A cancelled one never started.
    """
    task_id = f"CONCAT(RIGHT('{model}', 20), LPAD(n, 12, '0'))"
    ended = f"UTC_TIMESTAMP(6) - INTERVAL ({ago_s}) SECOND"
    due = f"{ended} - INTERVAL 2 + MOD(n, 5) SECOND"
    columns = {one.name: one.name for one in tasks.c if one.computed is None} | {
        "task_id": task_id,
        "operation_key": "NULL",
        "handler": handler,
        "state": state,
        "error_code": f"IF({state} IN ('FAILED', 'NEEDS_REVIEW'), 'HANDLER_RAISED', NULL)",
        "attempt_count": f"{state} <> 'CANCELLED'",
        "created_at": f"{due} - INTERVAL 1 MINUTE",
        "deadline_at": f"{due} + INTERVAL task_timeout_ms / 1000 SECOND",
        "updated_at": ended,
    }
    async with session(dsn) as admin:
        ((version,),) = await sql(dsn, "SELECT VERSION()")
        key = task_id if is_oceanbase(version) else f"CONVERT({task_id} USING ascii) COLLATE ascii_bin"
        for start in range(0, len(numbers), 5_000):
            copies = f"JSON_TABLE('{list(numbers[start : start + 5_000])}', '$[*]' COLUMNS (n INT PATH '$')) AS copies"
            await admin.sql(
                f"INSERT INTO tasks ({', '.join(columns)}) SELECT {', '.join(columns.values())}"
                f" FROM tasks, {copies} WHERE task_id = '{model}'"
            )
            await admin.sql(
                "INSERT INTO attempts (attempt_id, task_id, queue_id, instance_id, epoch, state, lease_secret_sha256,"
                " node, leased_at, lease_until, started_at, ended_at, outcome, error_code, result)"
                " SELECT task_id, task_id, queue_id, task_id, 1, 'ENDED', '', 'node', updated_at - INTERVAL 2 SECOND,"
                " updated_at, updated_at - INTERVAL 2 SECOND, updated_at, REPLACE(state, 'NEEDS_REVIEW', 'UNKNOWN'),"
                f" error_code, %s FROM {copies} STRAIGHT_JOIN tasks ON task_id = {key}"
                " WHERE attempt_count",
                json.dumps(said),
            )
