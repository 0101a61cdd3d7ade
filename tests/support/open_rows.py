"""Describe all work that is not over, in Orbit's database and in the receiver's, for a test that has waited in vain."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pymysql

from tests.support.database.admin import named_rows

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

_PLATFORM = {
    "clock": "SELECT UTC_TIMESTAMP(6) AS now",
    "tasks that have not succeeded": "SELECT * FROM tasks WHERE state <> 'SUCCEEDED' ORDER BY available_at",
    "their attempts, and all open ones": (
        "SELECT a.* FROM attempts AS a JOIN tasks AS t USING (task_id)"
        " WHERE t.state <> 'SUCCEEDED' OR a.state <> 'ENDED' ORDER BY a.task_id, a.epoch"
    ),
    "latest ends of attempts": "SELECT * FROM attempts WHERE state = 'ENDED' ORDER BY ended_at DESC LIMIT 5",
    "permits": (
        "SELECT p.*, a.state AS holder_state FROM concurrency_permits AS p LEFT JOIN attempts AS a USING (attempt_id)"
    ),
    "worker instances": "SELECT * FROM worker_instances",
    "queues": "SELECT * FROM queues",
    "subscriptions": "SELECT * FROM subscriptions",
    "deliveries that are not acknowledged": (
        "SELECT d.*, e.task_id FROM deliveries AS d JOIN events AS e USING (event_id)"
        " WHERE d.state <> 'ACKED' ORDER BY d.delivery_no"
    ),
    "successes without a delivery": (
        "SELECT e.event_id, e.task_id FROM events AS e LEFT JOIN deliveries AS d USING (event_id)"
        " WHERE e.event_type = 'task.succeeded' AND d.delivery_id IS NULL"
    ),
    "sessions": "SHOW PROCESSLIST",
}
_RECEIVER = {
    "outbox rows without a stored success": (
        "SELECT o.* FROM receiver_outbox AS o WHERE NOT EXISTS"
        " (SELECT 1 FROM receiver_task_views AS v WHERE v.task_id = o.task_id AND v.state = 'SUCCEEDED')"
    ),
    "views of other ends": "SELECT * FROM receiver_task_views WHERE state <> 'SUCCEEDED'",
    "quarantine": "SELECT * FROM receiver_quarantine",
    "state": "SELECT * FROM receiver_state",
}


async def open_rows(platform: DSN, receiver: DSN) -> str:
    """Return the rows as text, one on each line. A query that fails shows its error, so that the others still tell."""
    lines = []
    for side, dsn, queries in (("Orbit", platform, _PLATFORM), ("receiver", receiver, _RECEIVER)):
        for title, query in queries.items():
            try:
                rows = await named_rows(dsn, query)
            except pymysql.MySQLError as error:
                lines.append(f"== {side}: {title}: {error!r}")
                continue
            lines.append(f"== {side}: {title} ({len(rows)})")
            lines += [" ".join(f"{name}={value}" for name, value in row.items() if value is not None) for row in rows]
    return "\n".join(lines)
