"""A person's decisions about flows: start a task now, give it up, or dismiss a chord that is lost.

The functions raise NotCommitted and CommitUnconfirmed, and are safe to cancel and to repeat.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.transaction import Transaction
from receiver.flows.reading import Flows
from receiver.inbox.access import sql
from receiver.outbox.rows import CALL_S

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane

_DISMISS: Final = sql(
    "UPDATE receiver_joins FORCE INDEX (PRIMARY) SET state = 'closed', changed_at = UTC_TIMESTAMP(6)"
    " WHERE join_id IN ($ids) AND state = 'unknown'"
)


async def dismiss_lost(lane: Lane, queue_id: str) -> list[str]:
    """Close the lost chords that `status` names, and return the ids of their groups."""
    if lost := await Flows(lane, queue_id).lost():
        ids = sorted(one.join.id for one in lost)
        await lane.run(partial(Transaction.execute, statement=_DISMISS, parameters={"ids": ids}), budget_s=CALL_S)
    return [one.chord for one in lost if one.chord]
