"""The signs of trouble in the receiver's tables, for `status` and for the pages."""

from typing import TypedDict

from orbit.mysql.pool import LanePool
from receiver.flows.reading import Flows, Overview
from receiver.observe.beat import BeatRows
from receiver.observe.mistakes import Recorded, recorded
from receiver.records.beat.lease import Lease
from receiver.records.fence import is_paused
from receiver.records.outbox.rows import Outbox, Summary
from receiver.settings import ConsumeSettings


class Signs(TypedDict):
    """These are keyword arguments of `problems`."""

    mistakes: list[Recorded]
    paused: bool
    outbox: Summary | None
    flows: Overview | None
    beat: Lease | None


async def read_signs(lanes: LanePool, settings: ConsumeSettings, budget_s: float) -> Signs:
    """Read the signs. Raises NotCommitted. Safe to cancel."""
    return Signs(
        mistakes=await recorded(lanes, settings),
        paused=bool(await is_paused(lanes, settings.scope)),
        outbox=await Outbox(lanes, settings.credentials.queue_id, budget_s=budget_s).summary(),
        flows=await Flows(lanes, settings.credentials.queue_id, budget_s=budget_s).overview(),
        beat=await BeatRows(lanes, settings.scope, budget_s=budget_s).lease(),
    )
