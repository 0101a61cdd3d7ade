"""The record that a database has an embedded Orbit. Two Orbits must not take tasks from one outbox."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.records import state

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_SCOPE: Final = {"consumer_name": "", "queue_id": ""}
"""The record belongs to the whole database."""
_NAME: Final = "embedded_queue_id"


async def embedded_queue(transaction: Transaction) -> str | None:
    """Return the id of the embedded Orbit's queue, or None if the database has none."""
    return await state.read(transaction, _SCOPE, _NAME) or None


async def record(transaction: Transaction, queue_id: str | None) -> None:
    """Record the embedded Orbit's queue, or that there is none."""
    await state.write(transaction, _SCOPE, _NAME, queue_id or "")
