"""Record the gaps of a subscription, in the caller's transaction; see `decide.gap`."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from orbit.protocol.json.values import format_time
from orbit.server.decide import gap as decide
from orbit.server.records import gaps as sql
from orbit.server.records import subscriptions
from orbit.server.services import audit

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.http.tasks import ReceiverIdentity
    from orbit.server.records.subscriptions import SubscriptionRow
    from orbit.server.services.caller import Caller


async def read_own(tx: Transaction, caller: Caller) -> list[SubscriptionRow]:
    """Return the caller's subscriptions on its queue, oldest first."""
    owner = {"namespace_id": caller.namespace_id, "application_id": caller.application_id, "queue_id": caller.queue_id}
    rows = map(subscriptions.row_of, await tx.fetch_whole(subscriptions.LIST, owner))
    return sorted(rows, key=lambda row: (row.created_at, row.subscription_id))


async def find_closed(tx: Transaction, caller: Caller, key: str, receiver: ReceiverIdentity) -> str | None:
    """Return the id of the receiver's newest subscription, if that is closed. `key` is its operation key."""
    for row in reversed(await read_own(tx, caller)):
        if row.binding is not None:
            if decide.is_bound_to(row.binding, receiver):
                return row.subscription_id if row.closed else None
        elif row.closed:  # its receiver has never started, so only the key tells whose it was
            closing = decide.last_closing(await sql.read_changes(tx, row.subscription_id))
            if closing is not None and closing.details.get("operation_key") == key:
                return row.subscription_id
    return None


async def reopen(
    tx: Transaction, caller: Caller, row: SubscriptionRow, settings: dict[str, str | int], transaction_s: float
) -> None:
    """Give a closed and locked subscription the `settings` of a new one, and begin its gap."""
    changes = await sql.read_changes(tx, row.subscription_id)
    since = decide.gap_start(changes, row.created_at, timedelta(seconds=transaction_s))
    await tx.execute(sql.OPEN_AGAIN, {**settings, "subscription_id": row.subscription_id})
    await audit.note(tx, caller, decide.REOPEN, row.subscription_id, {"since": format_time(since)})


async def continue_closed(tx: Transaction, caller: Caller, row: SubscriptionRow) -> None:
    """Let a locked subscription continue each closed one that its receiver had before, unless it does already."""
    older = [other for other in await read_own(tx, caller) if other.closed and other.created_at < row.created_at]
    if row.binding is None or not older:
        return
    changes = await sql.read_changes(tx, row.subscription_id)
    continued = {change.details["closed_id"] for change in changes if change.action == decide.CONTINUE}
    names = row.earlier_names
    for closed in reversed(older):  # the names of a newer one can lead to an older one
        if closed.subscription_id in continued or not (
            closed.binding and decide.continues(row.binding, names, closed.binding)
        ):
            continue
        names = tuple(dict.fromkeys((*names, *closed.earlier_names)))
        await tx.execute(
            sql.COPY_REMOVED, {"subscription_id": row.subscription_id, "closed_id": closed.subscription_id}
        )
        details = {"closed_id": closed.subscription_id, "since": format_time(closed.created_at)}
        await audit.note(tx, caller, decide.CONTINUE, row.subscription_id, details)
    if names != row.earlier_names:
        await tx.execute(subscriptions.SET_EARLIER_NAMES, {"id": row.subscription_id, "earlier_names": " ".join(names)})
