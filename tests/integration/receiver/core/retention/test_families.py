"""The row that orders a task and its retries stays for as long as it can outdate a result."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from structlog.testing import capture_logs

from receiver import Router
from receiver.core.config.retention import Retention
from receiver.core.handler.call import Handler
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.access import RowReader
from receiver.core.restore.fence import Fence
from receiver.core.retention.families import remove_orphaned_families
from receiver.core.retention.prune import Pruner
from receiver.core.retention.retention import RetentionJob
from tests.support.processes.waiting import DEADLINE_S
from tests.support.wire.events import an_id

FIRST, OTHER = an_id(1, kind="c"), an_id(3, kind="c")


async def store(history, *events):
    router = Router()
    router.ignore("*")
    inbox = UncheckedStore(history.lanes, **history.scope, on_result=Handler(router))
    for event in events:
        await inbox.apply(event)


async def store_two_families(history):
    failed = [history.forgotten(number, event_type="task.failed") for number in (1, 3)]
    await store(history, *failed, history.forgotten(2, retry_of=FIRST))


async def families(history):
    return {row["name"][-32:] for row in await history.sql("SELECT name FROM receiver_state WHERE name LIKE 'fam%%'")}


async def retain(history, **failed):
    job = RetentionJob(history.client, history.lanes, history.settings, Fence(history.scope).check)
    await job.run_once(Retention(finished=timedelta(0), failed=timedelta(**failed)))


async def prune(history):
    async with Pruner(history.receiver.dsns.admin, **history.scope) as pruner:
        await pruner.prune_tasks(datetime.now(UTC).replace(tzinfo=None) + timedelta(days=1), dry_run=False)


async def test_retention_deletes_the_row_after_its_result(history):
    await store_two_families(history)
    await retain(history, days=1)
    assert await families(history) == {OTHER}
    await retain(history)
    assert await families(history) == set()


async def test_pruning_keeps_the_row_of_a_success(history):
    await store_two_families(history)
    await prune(history)
    assert (await history.viewed(), await families(history)) == (set(), {FIRST})


async def test_the_row_of_a_pruned_success_stays_while_orbit_has_its_event(history):
    in_orbit = await history.result()
    await store(history, replace(in_orbit, state="SUCCEEDED", retry_of=FIRST))
    await prune(history)
    job = RetentionJob(history.client, history.lanes, history.settings, Fence(history.scope).check)
    await job.run_once(Retention(finished=timedelta(hours=1), failed=timedelta(hours=1)))
    assert await families(history) == {FIRST}


async def test_an_account_that_cannot_delete_the_row_is_warned(history):
    await store_two_families(history)
    await history.sql("DELETE FROM receiver_inbox")
    lane = history.receiver.lane()
    with capture_logs() as lines:
        rows = RowReader(lane, history.scope, DEADLINE_S)
        await remove_orphaned_families(rows, lambda work: lane.run(work, budget_s=DEADLINE_S), None)
    assert "old order of retries not removed" in [line["event"] for line in lines]
