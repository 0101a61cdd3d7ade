"""Ask, before a replay stores a result, whether it will be refused; see `receiver.core.setup.lost_orders`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.records import state
from receiver.core.records.outbox.key_rows import parse_key_rows, query_key_rows
from receiver.core.setup import senders
from receiver.core.setup.lost_orders import find_doubt

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.protocol.events.event import Event
    from receiver.core.settings import ConsumeSettings


async def must_wait(lanes: LanePool, settings: ConsumeSettings, event: Event, *, accepts_lost_row: bool) -> bool:
    """Raises NotCommitted. Safe to cancel."""
    queue_id = settings.credentials.queue_id
    of_senders = state.OF_OWNERS, {"owners": [state.SHARED_OWNER], "queue_id": queue_id, "names": [senders.NOTE]}
    queries = of_senders, *query_key_rows(queue_id, [event.key])
    notes, *answers = await lanes.read(lambda tx: tx.together(*queries), budget_s=state.CALL_TIMEOUT_S)
    own = [settings.subscription_id, *senders.subscription_ids_in(next((value for *_, value in notes.rows), None))]
    rows = parse_key_rows(*(answer.rows for answer in answers))
    return find_doubt(event, rows, own, accepts_lost_row=accepts_lost_row) is not None
