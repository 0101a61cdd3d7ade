"""Read and record whether a task whose row in the outbox is lost may go on; see `receiver.core.setup.lost_orders`.

The functions raise OrbitError and DatabaseError, and are safe to cancel and to repeat.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.protocol.json.values import parse_time
from receiver.core.records import state
from receiver.core.records.outbox.key_rows import parse_key_rows, query_key_rows
from receiver.core.setup.lost_orders import ACCEPTED_NOTE, NOTES, OutboxNotes, find_doubt

if TYPE_CHECKING:
    from orbit.mysql.pool import LanePool
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient
    from receiver.core.settings import ConsumeSettings


async def accept_lost_rows(client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> None:
    """Accept all tasks that Orbit has now, also those that have yet to end. This is for all receivers of the outbox.

    A later restore either undoes this, or only loses the rows of later tasks.
    """
    # Of the answers with Orbit's time, this is the one that every receiver has the permission for.
    now = parse_time((await client.list_failures(settings.subscription_id)).now, "now")
    scope = {**settings.scope, "consumer_name": state.SHARED_OWNER}
    await lanes.run_again(
        partial(state.move_forward, scope=scope, name=ACCEPTED_NOTE, until=now), budget_s=state.CALL_TIMEOUT_S
    )


async def must_wait(lanes: LanePool, settings: ConsumeSettings, event: Event) -> bool:
    """Whether a transaction that stores this result would refuse it now."""
    queue_id = settings.credentials.queue_id
    of_notes = state.OF_OWNERS, {"owners": [state.SHARED_OWNER], "queue_id": queue_id, "names": list(NOTES)}
    queries = of_notes, *query_key_rows(queue_id, [event.key])
    notes, *answers = await lanes.read(lambda tx: tx.together(*queries), budget_s=state.CALL_TIMEOUT_S)
    outbox_notes = OutboxNotes.parse({name: value for _, name, value in notes.rows}, settings.subscription_id)
    return find_doubt(event, parse_key_rows(*(answer.rows for answer in answers)), outbox_notes) is not None
