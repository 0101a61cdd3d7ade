"""Passes of retention: what goes from Orbit and from the receiver's tables, and what must stay."""

import asyncio
from datetime import timedelta

import pytest
from structlog.testing import capture_logs

from orbit.mysql.statement import Statement
from orbit.sdk import HTTPError
from receiver.core.config.retention import Retention
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.restore.loss import LossCheck
from receiver.core.retention import retention, sweep
from receiver.core.retention.cleaner import Cleaner
from receiver.core.retention.retention import RetentionJob
from receiver.core.setup.admission import Refusal
from tests.support.database import admin
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import subscribe
from tests.support.wire.events import an_id

NOTHING = Retention(finished=timedelta(0), failed=timedelta(0))
ONLY_FAILED = Retention(finished=timedelta(0), failed=timedelta(days=1))
AN_HOUR = Retention(finished=timedelta(hours=1), failed=timedelta(hours=1))


def job(history, fence=None, **options):
    fence = fence or Fence(history.settings.scope)
    return RetentionJob(history.client, history.lanes, history.settings, fence.check, **options)


async def refuse(history, event, delivery_id, *, discarded):
    await history.refuse(event, delivery_id)
    if discarded:
        await history.sql("UPDATE receiver_quarantine SET discarded_at = NOW() - INTERVAL 1 HOUR")


async def refusals(history):
    """Count the rows of refused events and of their exceptions."""
    return [len(await history.sql(f"SELECT 1 FROM receiver_{table}")) for table in ("quarantine", "failures")]


async def test_an_old_task_goes_on_both_sides(history):
    event = await history.stored()
    await job(history).run_once(AN_HOUR)
    assert await history.tasks_in_orbit() == await history.viewed() == {event.task_id}
    with capture_logs() as lines:
        await job(history).run_once(NOTHING)
    assert (await history.tasks_in_orbit(), await history.viewed(), await history.receiver.inbox()) == (
        set(),
        set(),
        [],
    )
    assert [(line["in_orbit"], line["views"]) for line in lines if line["event"] == "old tasks removed"] == [(1, 1)]


async def test_a_removed_task_is_no_loss(history):
    await history.stored("PENDING")  # it holds back the time before which events are refused
    await history.stored()
    await job(history).run_once(NOTHING)
    check = LossCheck(history.client, history.lanes, history.scope, history.subscription_id)
    assert (await check.find_missing(), await check.permanent_losses.find()) == ([], [])


async def test_an_earlier_loss_is_still_reported_after_a_pass(history):
    lost = await history.result()
    await history.stored()
    await history.remove_in_orbit()
    await job(history).run_once(NOTHING)
    check = LossCheck(history.client, history.lanes, history.scope, history.subscription_id)
    assert (await history.viewed(), await check.permanent_losses.find()) == (set(), [lost.event_id])


async def test_nothing_goes_while_a_result_is_missing(history):
    lost = await history.result()
    with pytest.raises(RepairRefused):
        await job(history).run_once(NOTHING)
    assert await history.tasks_in_orbit() == {lost.task_id}


@pytest.fixture
async def during_a_restore(history):
    await history.with_handler()
    fence = Fence(history.settings.scope)
    await fence.resume(history.lanes)
    await history.sql("DELETE FROM 0_receiver_fence")
    return job(history, fence)


async def test_orbit_keeps_its_tasks_during_a_restore(history, during_a_restore):
    event = await history.stored()
    with pytest.raises(Refusal):
        await during_a_restore.run_once(NOTHING)
    assert await history.tasks_in_orbit() == {event.task_id}


async def test_no_row_is_deleted_during_a_restore(history, during_a_restore):
    event = await history.stored()
    with pytest.raises(Refusal):
        await during_a_restore.commit(lambda tx: tx.execute(Statement("DELETE FROM receiver_task_views")))
    assert await history.viewed() == {event.task_id}


async def test_rows_stay_while_orbit_can_deliver_their_event(history):
    event = await history.stored("PENDING")
    await job(history).run_once(NOTHING)
    assert await history.viewed() == {event.task_id}


async def test_rows_that_had_to_wait_go_in_a_later_pass(history, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    event = await history.stored("PENDING")
    await job(history).run_once(ONLY_FAILED)
    await history.in_orbit("UPDATE deliveries SET state = 'ACKED' WHERE event_id = %s", event.event_id)
    await job(history).run_once(ONLY_FAILED)
    assert await history.viewed() == set()


async def test_rows_of_an_earlier_name_go_too(history):
    await history.store(history.forgotten(1), name="earlier")
    await job(history, earlier_names=["earlier"]).run_once(NOTHING)
    assert await history.viewed() == set()


async def test_a_failed_task_stays_longer(history):
    failed = history.forgotten(1, event_type="task.failed")
    await history.store(failed, history.forgotten(2))
    await job(history).run_once(ONLY_FAILED)
    assert await history.viewed() == {failed.task_id}


async def test_a_failed_task_goes_with_its_successful_retry(history):
    failed = history.forgotten(1, event_type="task.failed")
    await history.store(failed, history.forgotten(2, retry_of=failed.task_id))
    await job(history).run_once(ONLY_FAILED)
    assert await history.viewed() == set()


async def test_a_resolved_task_goes_with_its_earlier_event(history, monkeypatch):
    monkeypatch.setattr(sweep, "OVERLAP", timedelta(0))
    await history.store(history.forgotten(1, event_type="task.needs_review"))
    await job(history).run_once(ONLY_FAILED)
    await history.store(history.forgotten(2, task=1, version=2))
    await job(history).run_once(ONLY_FAILED)
    assert await history.receiver.inbox() == []


async def test_a_frequent_pass_only_looks_back_a_while(history):
    frequent = job(history)
    await frequent.run_once(ONLY_FAILED)
    await history.sql("DELETE FROM receiver_state")
    old, recent = history.forgotten(1), history.forgotten(2)
    await history.store(old, recent)
    aging = "UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 2 HOUR WHERE event_id = %s"
    await history.sql(aging, old.event_id)
    await frequent.run_once(ONLY_FAILED)
    assert await history.viewed() == {old.task_id}


async def test_an_outbox_row_goes_with_its_task(history):
    event = history.forgotten(1, key="done")
    await history.store(event)
    await history.add_to_outbox("done", "submitted", event.task_id)
    await job(history).run_once(NOTHING)
    assert await history.outbox() == set()


async def test_a_task_stays_while_its_outbox_row_is_locked(history):
    event = history.forgotten(1, key="busy")
    await history.store(event)
    await history.add_to_outbox("busy", "submitted", event.task_id)
    async with admin.session(history.receiver.dsns.admin) as application:
        await application.sql("BEGIN")
        await application.sql("SELECT 1 FROM receiver_outbox FOR UPDATE")
        await job(history).run_once(NOTHING)
    assert await history.viewed() == {event.task_id}


async def test_a_discarded_outbox_row_goes_and_a_refused_one_stays(history):
    for state in ("discarded", "refused"):
        await history.add_to_outbox(state, state)
    await job(history).run_once(NOTHING)
    assert await history.outbox() == {"refused"}


async def test_an_outbox_row_goes_when_orbit_has_removed_its_unanswered_task(history):
    for key, state in (("unwanted", "DISCARDED"), ("waiting", "PENDING")):
        await history.add_to_outbox(key, "submitted", (await history.result(state)).task_id)
    await job(history).run_once(NOTHING)
    assert await history.outbox() == {"waiting"}


async def test_a_task_stays_while_its_row_may_be_submitted_again(history):
    event = await history.stored()
    await history.add_to_outbox(event.key, "waiting")
    await job(history).run_once(NOTHING)
    assert await history.tasks_in_orbit() == {event.task_id}


async def test_nothing_goes_while_too_many_rows_may_be_submitted_again(history, monkeypatch):
    monkeypatch.setattr(retention, "KEEP_MAX", 1)
    for key in ("one", "two"):
        await history.add_to_outbox(key, "waiting")
    with pytest.raises(RepairRefused):
        await job(history).run_once(NOTHING)


async def test_a_discarded_result_goes_with_its_exception_and_outbox_row(history):
    event = history.forgotten(1, key="unwanted")
    await refuse(history, event, an_id(1, kind="d"), discarded=True)
    await history.add_to_outbox("unwanted", "submitted", event.task_id)
    await job(history).run_once(ONLY_FAILED)
    assert await refusals(history) == [1, 1]
    await job(history).run_once(NOTHING)
    assert (await refusals(history), await history.outbox()) == ([0, 0], set())


async def test_a_refusal_goes_with_the_result_that_was_stored_after_all(history):
    event = history.forgotten(1)
    await refuse(history, event, an_id(1, kind="d"), discarded=False)
    await history.store(event)
    await job(history).run_once(NOTHING)
    assert await refusals(history) == [0, 0]


async def test_a_discard_that_orbit_has_missed_is_finished(history):
    event = await history.result("EXPIRED")
    await refuse(history, event, (await history.delivery_of(event))["delivery_id"], discarded=True)
    await job(history).run_once(NOTHING)
    assert (await history.delivery_of(event))["state"] == "DISCARDED"


async def test_a_paused_subscription_that_keeps_tasks_is_named_once(history):
    paused = await subscribe(history.api)
    await history.client.pause_subscription(paused)
    event = await history.stored()
    await history.in_orbit("UPDATE deliveries SET state = 'PENDING' WHERE subscription_id = %s", paused)
    repeated = job(history)
    with capture_logs() as lines:
        for _ in range(2):
            await repeated.run_once(NOTHING)
    named = [paused in line["reason"] for line in lines if line["event"] == "old tasks held back"]
    assert (named, await history.viewed()) == ([True], {event.task_id})


async def test_a_failure_is_only_new_after_a_success(history):
    async def work(fails):
        if fails:
            raise RepairRefused("why")

    repeated = job(history)
    reasons = [await repeated.new_failure("tasks", work(fails)) for fails in (True, True, False, True)]
    assert reasons == ["why", None, None, "why"]


async def test_the_job_goes_on_after_a_refused_pass(history):
    lost = await history.result()
    with capture_logs() as lines:
        running = asyncio.create_task(job(history).run(Retention(*[timedelta(milliseconds=10)] * 2)))
        try:
            await until(lambda: "old tasks not removed" in [line["event"] for line in lines])
            await history.store(lost)
            assert await eventually(history.viewed, lambda viewed: not viewed) == set()
        finally:
            running.cancel()
            await asyncio.wait({running})


async def test_the_cleaners_of_features_run_around_each_sweep(history, monkeypatch):
    calls = []

    class Noting(Cleaner):
        async def before_sweep(self, *_):
            calls.append(("before", len(await history.viewed())))

        async def after_sweep(self, *_, thorough):
            calls.append(("thorough" if thorough else "after", len(await history.viewed())))

        async def remove_expired(self, _job):
            calls.append("expired")

    monkeypatch.setattr(retention, "load_cleaners", lambda: [Noting()])
    await history.store(history.forgotten(1))
    running = asyncio.create_task(job(history).run(Retention(*[timedelta(microseconds=1)] * 2)))
    try:
        await until(lambda: len(calls) >= 5)
    finally:
        running.cancel()
        await asyncio.wait({running})
    assert calls[:5] == [("before", 1), ("thorough", 0), "expired", ("before", 0), ("after", 0)]


async def test_a_discard_that_orbit_fails_at_ends_the_pass(history, monkeypatch):
    async def failing(_delivery_id):
        raise HTTPError(status=500, code="INTERNAL")

    event = await history.result("EXPIRED")
    await refuse(history, event, (await history.delivery_of(event))["delivery_id"], discarded=True)
    monkeypatch.setattr(history.client, "discard_delivery", failing)
    with pytest.raises(HTTPError):
        await job(history).run_once(NOTHING)
