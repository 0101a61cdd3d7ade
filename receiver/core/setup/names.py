"""Record and read the earlier names of a receiver that was renamed.

After a rename, the stored events keep the old name. So the earlier names are needed to recognise a result that was
handled under one of them, and not to handle it again.

Orbit remembers the names, because the receiver's database can be restored to a time before a rename. The database
remembers them too, in a value of `receiver_state` for each subscription, because Orbit can be restored as well, and
because some commands do not ask Orbit. These values must be found under any name, so they are stored under the empty
one, `state.SHARED_OWNER`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from receiver.core.records import quarantine, retries, state
from receiver.core.records.access import RowReader

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import Subscription

NOTE_PREFIX: Final = "names:"
_MAX_SUBSCRIPTIONS: Final = 1000


class ReceiverNames(msgspec.Struct, frozen=True):
    """The current and earlier names of one subscription's receiver. `earlier` can include the current name."""

    current: str
    earlier: tuple[str, ...] = ()

    @property
    def others(self) -> tuple[str, ...]:
        return tuple(name for name in self.earlier if name != self.current)


async def read_recorded_names(lane: Lane | LanePool, queue_id: str) -> dict[str, ReceiverNames]:
    """Return the names that the database has recorded, by subscription id. Raises NotCommitted. Safe to cancel."""
    notes = await state.read_with_prefix(
        lane, {"consumer_name": state.SHARED_OWNER, "queue_id": queue_id}, NOTE_PREFIX, _MAX_SUBSCRIPTIONS
    )
    return {note.name.removeprefix(NOTE_PREFIX): msgspec.json.decode(note.value, type=ReceiverNames) for note in notes}


async def read_names(
    lane: Lane | LanePool, scope: Mapping[str, str], subscription: Subscription | None, also: Iterable[str] = ()
) -> ReceiverNames:
    """Return a receiver's current name, and its earlier names from all sources. Raises NotCommitted.

    `also` are further earlier names, for a caller that has no single subscription.
    """
    name, earlier = scope["consumer_name"], set(also)
    if subscription is not None:
        earlier.update(subscription.earlier_names or ())
    for subscription_id, known in (await read_recorded_names(lane, scope["queue_id"])).items():
        # Subscriptions with the same name share an inbox, and so its earlier names.
        if known.current == name or (subscription is not None and subscription_id == subscription.subscription_id):
            earlier.update(known.earlier)
    return ReceiverNames(name, tuple(sorted(earlier)))


async def read_other_receivers(lane: Lane | LanePool, scope: Mapping[str, str]) -> list[str]:
    """Name the other receivers that have started on this database, but no earlier names. Raises NotCommitted."""
    own_queue_id = scope["queue_id"]
    rows = await RowReader(lane, scope, state.CALL_TIMEOUT_S).fetch(state.ALL_RECEIVERS)
    if not (others := [row for row in rows if tuple(row) != (scope["consumer_name"], own_queue_id)]):
        return []
    earlier = {name for names in (await read_recorded_names(lane, own_queue_id)).values() for name in names.others}
    return [
        name if queue_id == own_queue_id else f"{name} of the queue {queue_id}"
        for name, queue_id in others
        if queue_id != own_queue_id or name not in earlier
    ]


async def record_names(transaction: Transaction, queue_id: str, subscription_id: str, names: ReceiverNames) -> None:
    scope = {"consumer_name": state.SHARED_OWNER, "queue_id": queue_id}
    await state.write(transaction, scope, NOTE_PREFIX + subscription_id, msgspec.json.encode(names).decode())


async def take_over_refused(transaction: Transaction, queue_id: str, names: ReceiverNames) -> None:
    """After a rename, move the refused events in the quarantine to the current name.

    Orbit now delivers such events to the receiver with the current name, so their entries must follow. An entry stays
    under the old name if a later try has stored its event after all.
    """
    parameters: dict[str, Parameter] = {"name": names.current, "others": names.others, "queue_id": queue_id}
    await transaction.together((quarantine.TAKE_OVER, parameters), (retries.TAKE_OVER, parameters))
