"""The SQL of `receiver_control`, the table that carries the commands and replies of Celery's remote control.

Each message is addressed to a *mailbox*. That of a command is its exchange, and that of a reply is the ticket of its
command. A row's primary key is its `slot`, which successive messages reuse:

    no row ──ADD──▶ readable ──after LIFETIME_S──▶ expired ──OVERWRITE──▶ readable

A writer overwrites a row that has expired, and only adds one if there is none. So the table has as many rows as there
were messages in its busiest minute, and a writer needs no DELETE. Writers skip locked rows, so a frozen one holds up no
other.

A reader locks nothing. It remembers the ids that it has seen instead of a position, so that it does not miss a row that
commits late.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from uuid import uuid4

from receiver.core.records.access import sql

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit.mysql.statement import Parameter

LIFETIME_S: Final = 60
PAGE_SIZE: Final = 16
MAX_MESSAGE_BYTES: Final = 2**24 - 1
"""The capacity of the column `message`."""

LOCK_EXPIRED: Final = sql(
    "SELECT slot FROM receiver_control FORCE INDEX (by_expiry) WHERE expires_at < UTC_TIMESTAMP(6)"
    " ORDER BY expires_at LIMIT 1 FOR UPDATE SKIP LOCKED"
)
_VALUES: Final = (
    "queue_id = $queue_id, mailbox = $mailbox, message_id = $message_id, message = $message,"
    f" created_at = UTC_TIMESTAMP(6), expires_at = UTC_TIMESTAMP(6) + INTERVAL {LIFETIME_S} SECOND"
)
OVERWRITE: Final = sql(f"UPDATE receiver_control SET {_VALUES} WHERE slot = $slot")
ADD: Final = sql(f"INSERT INTO receiver_control SET slot = $message_id, {_VALUES}")
READ: Final = sql(
    "SELECT message_id, queue_id, message FROM receiver_control FORCE INDEX (by_mailbox)"
    " WHERE mailbox = $mailbox AND expires_at > UTC_TIMESTAMP(6) AND queue_id IN ('', $queue_id)"
    " AND created_at > UTC_TIMESTAMP(6) - INTERVAL $age_us MICROSECOND AND message_id NOT IN ($seen)"
    f" ORDER BY expires_at LIMIT {PAGE_SIZE}"
)

LOCK_TO_DELETE: Final = sql(
    "SELECT slot, LENGTH(message) FROM receiver_control FORCE INDEX (by_expiry)"
    " WHERE expires_at < UTC_TIMESTAMP(6) ORDER BY expires_at LIMIT $most FOR UPDATE SKIP LOCKED"
)
DELETE: Final = sql("DELETE FROM receiver_control WHERE slot = $slot")


def new_row_parameters(queue_id: str, mailbox: str, text: str) -> dict[str, Parameter]:
    return {"queue_id": queue_id, "mailbox": mailbox, "message_id": uuid4().hex, "message": text}


def read_parameters(
    queue_id: str, mailbox: str, seen: Collection[str], age_s: float = LIFETIME_S
) -> dict[str, Parameter]:
    age_us = int(min(age_s, LIFETIME_S) * 1_000_000)
    # `NOT IN ()` is not valid SQL, so an empty `seen` gets an id that no message has.
    return {"queue_id": queue_id, "mailbox": mailbox, "age_us": age_us, "seen": list(seen) or [""]}
