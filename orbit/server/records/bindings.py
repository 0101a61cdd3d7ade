"""The receiver to which a subscription is bound, as JSON in the subscription's row."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
from sqlalchemy import bindparam, func, update

from orbit.mysql.statement import compile_statement
from orbit.server.records.tables import subscriptions

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.tasks import Binding

_WRITE: Final = compile_statement(
    update(subscriptions)
    .where(subscriptions.c.subscription_id == bindparam("the_subscription_id"))
    .values(binding=bindparam("binding"), updated_at=func.utc_timestamp(6))
)


async def write(tx: Transaction, subscription_id: str, binding: Binding) -> None:
    """Replace the binding. The caller has locked the subscription."""
    await tx.execute(_WRITE, {"the_subscription_id": subscription_id, "binding": msgspec.json.encode(binding).decode()})
