"""What `prune --tasks` leaves between its transactions, and after its end."""

from datetime import UTC, datetime, timedelta

from structlog.testing import capture_logs

from receiver.core.quarantine.rows import Quarantine
from receiver.core.records.access import RowReader
from receiver.core.retention import removal
from receiver.core.retention.failures import remove_orphaned_failures
from receiver.core.retention.prune import Pruner
from tests.support.processes.waiting import DEADLINE_S
from tests.support.wire.events import an_id

LATER = datetime.now(UTC).replace(tzinfo=None) + timedelta(days=1)


async def prune(history, *, dry_run=False, **options):
    async with Pruner(history.receiver.dsns.admin, **history.scope, **options) as pruner:
        return await pruner.prune_tasks(LATER, dry_run=dry_run)


async def test_a_task_goes_whose_events_are_in_different_transactions(history, monkeypatch):
    monkeypatch.setattr(removal, "BATCH_SIZE", 1)
    await history.store(history.forgotten(2, task=1), history.forgotten(1, version=2))
    await prune(history)
    assert (await history.receiver.inbox(), await history.viewed()) == ([], set())


async def test_a_dry_run_reports_its_progress_and_removes_nothing(history):
    await history.store(history.forgotten(1))
    steps = []
    counts = await prune(history, dry_run=True, progress=steps.append)
    assert (counts.events, sum(steps), len(await history.viewed())) == (1, 1, 1)


async def orphan_an_exception(history):
    await history.refuse(history.forgotten(1), an_id(1, kind="d"))
    await Quarantine(history.lanes, **history.scope).request_retry([an_id(1, kind="d")])
    await history.sql("DELETE FROM receiver_quarantine")


async def test_an_exception_and_a_retry_go_after_their_refusal(history):
    await orphan_an_exception(history)
    await prune(history)
    assert await history.sql("SELECT 1 FROM receiver_failures UNION SELECT 1 FROM receiver_retries") == []


async def test_an_account_that_cannot_delete_exceptions_is_warned(history):
    await orphan_an_exception(history)
    lane = history.receiver.lane()
    with capture_logs() as lines:
        rows = RowReader(lane, history.scope, DEADLINE_S)
        assert not await remove_orphaned_failures(rows, lambda work: lane.run(work, budget_s=DEADLINE_S))
    assert "old tracebacks not removed" in [line["event"] for line in lines]
