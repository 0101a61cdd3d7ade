"""Read the rows of a history from both databases, without any proxy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.mysql.connection.session import READ_VERSION, is_oceanbase
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.chaos.history import InboxRow, Orders, Snapshot, ViewRow
from tests.support.chaos.orders import FIRST, SECOND

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

NAME = "task-result-view"


def snapshot(
    receiver: DSN, platform: DSN, subscription_id: str, *, consumer_name: str = NAME, shop: bool = False
) -> Snapshot:
    """Read what the platform has as acknowledged, and only then the receiver's tables, in one transaction.

    The effects are in the table `orders`. With `shop`, the table `bookings` is read too.
    Raises pymysql.MySQLError if a server is away.
    """
    with admin_cursor(platform) as cursor:
        cursor.execute(
            "SELECT event_id FROM deliveries WHERE subscription_id = %s AND state = 'ACKED'", (subscription_id,)
        )
        acknowledged = frozenset(event_id for (event_id,) in cursor.fetchall())
    with admin_cursor(receiver) as cursor:

        def rows(table: str, columns: str) -> dict[str, tuple[Any, ...]]:
            # Byte by byte, also if somebody has changed the table's collation.
            condition = "CAST(consumer_name AS BINARY) = CAST(%s AS BINARY)"
            cursor.execute(f"SELECT {columns} FROM {table} WHERE {condition}", (consumer_name,))
            return {row[0]: row[1:] for row in cursor.fetchall()}

        cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        inbox = rows("receiver_inbox", "event_id, event, event_sha256, applied")
        views = rows("receiver_task_views", "task_id, task_version, last_event_id, state, result, applied_events")
        cursor.execute("SELECT task_id, results FROM orders")
        effects = dict(cursor.fetchall())
        bookings = None
        if shop:
            cursor.execute("SELECT event_id FROM bookings")
            bookings = [event_id for (event_id,) in cursor.fetchall()]
        cursor.execute("COMMIT")
    return Snapshot(
        acknowledged=acknowledged,
        inbox={
            event_id: InboxRow(event, sha256, bool(applied)) for event_id, (event, sha256, applied) in inbox.items()
        },
        views={task_id: ViewRow(*row) for task_id, row in views.items()},
        effects=effects,
        bookings=bookings,
    )


def sent(platform: DSN, subscription_id: str) -> dict[str, str]:
    """The text of each event that the platform has for the subscription."""
    with admin_cursor(platform) as cursor:
        cursor.execute(
            "SELECT event_id, event FROM deliveries JOIN events USING (event_id) WHERE subscription_id = %s",
            (subscription_id,),
        )
        return dict(cursor.fetchall())


def ended(platform: DSN, queue_id: str) -> dict[str, tuple[int, str]]:
    """Version and state of each task of the queue that has ended."""
    with admin_cursor(platform) as cursor:
        cursor.execute(
            "SELECT task_id, version, state FROM tasks WHERE queue_id = %s"
            " AND state IN ('SUCCEEDED', 'FAILED', 'CANCELLED', 'NEEDS_REVIEW')",
            (queue_id,),
        )
        return {task_id: (version, state) for task_id, version, state in cursor.fetchall()}


def orders(receiver: DSN, platform: DSN, taken_back: set[int]) -> Orders:
    """The application's orders, and the platform's tasks with their keys."""
    with admin_cursor(receiver) as cursor:
        cursor.execute("SELECT number FROM placed")
        committed = frozenset(number for (number,) in cursor.fetchall())
    with admin_cursor(platform) as cursor:
        cursor.execute("SELECT task_id, operation_key FROM tasks")
        tasks = {task_id: key for task_id, key in cursor.fetchall() if key.startswith((FIRST, SECOND))}
    return Orders(committed, frozenset(taken_back), tasks)


def unsubmitted(receiver: DSN) -> int:
    """The number of tasks that wait in the outbox."""
    with admin_cursor(receiver) as cursor:
        return cursor.execute("SELECT 1 FROM receiver_outbox WHERE state = 'waiting'")


def open_transactions(server: DSN) -> list[str]:
    """The open transactions of a server's clients, for people. Threads of the server itself have some now and then."""
    with admin_cursor(server) as cursor:
        cursor.execute(READ_VERSION)
        if is_oceanbase(cursor.fetchone()[0]):
            cursor.execute("SELECT CONCAT_WS(', ', session_id, state) FROM oceanbase.__all_virtual_trans_stat")
            return [one for (one,) in cursor.fetchall()]
        cursor.execute(
            "SELECT CONCAT_WS(', ', CONCAT(user, '@', host), trx_state, trx_started, command, info)"
            " FROM information_schema.innodb_trx JOIN performance_schema.processlist ON id = trx_mysql_thread_id"
        )
        return [text for (text,) in cursor.fetchall()]
