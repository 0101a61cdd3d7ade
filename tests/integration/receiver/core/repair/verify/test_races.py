"""The tables change between a check's finding and its repair."""

import pytest

from receiver.core.repair.verify.examine import are_tables_consistent, find_faults
from receiver.core.repair.verify.reading import TableReader
from receiver.core.repair.verify.rebuild import rebuild_views
from receiver.core.repair.verify.rules import Problem, Scope
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

SCOPE = Scope(NAME, QUEUE)


async def rebuild_overtaken_by(receiver, change):
    """Return how many views a rebuild changes, if `change` runs after its first finding."""
    changes = [change]

    class Overtaken(TableReader):
        async def open_refusals(self, scope):
            while changes:
                await changes.pop()()
            return await super().open_refusals(scope)

    async with Overtaken(receiver.dsns.run) as reader:
        changed, _, _ = await rebuild_views(reader, receiver.lane(), SCOPE)
    assert not changes
    return changed


async def test_a_pruned_task_gets_no_view(receiver):
    await receiver.store().apply(an_event(1))
    await receiver.sql("DELETE FROM receiver_task_views")
    await rebuild_overtaken_by(receiver, lambda: receiver.sql("DELETE FROM receiver_inbox"))
    assert await receiver.views() == []


async def test_a_newer_view_is_not_overwritten(receiver):
    await receiver.store().apply(an_event(1, event_type="task.needs_review"))
    await receiver.sql("UPDATE receiver_task_views SET state = 'LOST'")
    assert await rebuild_overtaken_by(receiver, lambda: receiver.store().apply(an_event(2, version=2))) == 0
    assert (await receiver.view())["last_event_id"] == an_id(2)


async def test_a_count_that_was_corrected_meanwhile_is_left_alone(receiver):
    await receiver.store().apply(an_event(1))
    count = "UPDATE receiver_task_views SET applied_events = %s"
    await receiver.sql(count, 7)
    assert await rebuild_overtaken_by(receiver, lambda: receiver.sql(count, 1)) == 0


async def test_a_dry_run_counts_and_changes_nothing(receiver):
    await receiver.store().apply(an_event(1))
    await receiver.sql("DELETE FROM receiver_task_views")
    async with TableReader(receiver.dsns.run) as reader:
        changed, _, _ = await rebuild_views(reader, receiver.lane(), SCOPE, dry_run=True)
    assert (changed, await receiver.views()) == (1, [])


async def problems(reader):
    return [fault.problem async for faults in find_faults(reader, SCOPE) for fault in faults]


async def test_an_event_of_another_queue_is_foreign(receiver):
    await receiver.store(queue_id="b" * 32).apply(an_event(1, queue_id="b" * 32))
    await receiver.sql("UPDATE receiver_inbox SET queue_id = %s", QUEUE)
    async with TableReader(receiver.dsns.run) as reader:
        assert await problems(reader) == [Problem.EVENT_FOREIGN]


async def test_a_task_with_two_ends_is_reported_but_consistent(receiver):
    for event in (an_event(1, event_type="task.failed"), an_event(2, version=2)):
        await receiver.store().apply(event)
    async with TableReader(receiver.dsns.run) as reader:
        assert await problems(reader) == [Problem.TWO_ENDS]
    assert await are_tables_consistent(receiver.dsns.run, SCOPE)


@pytest.mark.parametrize("count", [1, 7], ids=["sound", "read again"])
async def test_the_progress_counts_each_row_once(receiver, count):
    await receiver.store().apply(an_event(1))
    await receiver.sql("UPDATE receiver_task_views SET applied_events = %s", count)
    steps = []
    async with TableReader(receiver.dsns.run) as reader:
        reader.progress = steps.append
        await problems(reader)
    assert (reader.events_read, reader.views_read, sum(steps)) == (1, 1, 2)
