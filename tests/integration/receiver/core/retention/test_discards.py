"""`prune --tasks` deletes discarded results, but nothing once a restore has begun."""

from datetime import datetime

import pytest

from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.state import pruned_until
from receiver.core.repair.discards import discard_events
from receiver.core.restore.fence import Fence
from receiver.core.retention.prune import Pruner
from receiver.core.setup.admission import Refusal
from tests.support.processes.waiting import DEADLINE_S

LATER = datetime(2100, 1, 1)  # noqa: DTZ001 - as in the database
LOWER_FENCE = "UPDATE 0_receiver_fence SET raised_at = '2020-01-01' WHERE consumer_name <> ''"


@pytest.fixture
async def pruner(history):
    await Fence(history.scope).resume(history.lanes)
    async with Pruner(history.receiver.dsns.admin, **history.scope) as made:
        yield made


@pytest.fixture
async def discarded(history):
    """Two events, whose entries have their ids."""
    events = [history.forgotten(1), history.forgotten(2)]
    for event in events:
        await history.refuse(event, event.event_id)
    await discard_events(Quarantine(history.lanes, **history.scope), *(event.event_id for event in events))
    return events


async def prune_discarded(pruner, find_in_orbit, *, dry_run=False):
    batches = pruner.prune_discarded(LATER, find_in_orbit, has_outbox=True, dry_run=dry_run)
    return sum([counts.discarded async for counts in batches])


async def entries(history):
    return [row["event_id"] for row in await history.sql("SELECT event_id FROM receiver_quarantine")]


async def test_a_discard_goes_once_orbit_has_removed_its_event(history, pruner, discarded):
    removed, kept = discarded

    async def find_in_orbit(_):
        return {kept.event_id}

    assert await prune_discarded(pruner, find_in_orbit, dry_run=True) == 1
    assert len(await entries(history)) == 2
    assert await prune_discarded(pruner, find_in_orbit) == 1
    assert await entries(history) == [kept.event_id]
    until = await history.lanes.read(lambda tx: pruned_until(tx, history.scope), budget_s=DEADLINE_S)
    assert until == removed.occurred_at


async def test_a_discard_stays_once_a_restore_has_begun(history, pruner, discarded):
    async def find_in_orbit(_):
        await history.sql(LOWER_FENCE)
        return set()

    with pytest.raises(Refusal):
        await prune_discarded(pruner, find_in_orbit)
    assert len(await entries(history)) == len(discarded)


@pytest.mark.parametrize("fault", [LOWER_FENCE, "DELETE FROM 0_receiver_fence"])
async def test_a_task_stays_during_a_restore(history, pruner, fault):
    await history.store(history.forgotten(1))
    await history.sql(fault)
    with pytest.raises(Refusal):
        await pruner.prune_tasks(LATER, dry_run=False)
    assert len(await history.viewed()) == 1
