"""What is reported to Orbit, and what is not."""

import asyncio

import pytest
from structlog.testing import capture_logs

from orbit.sdk import HTTPError, OrbitClient
from receiver.core.quarantine.rows import Quarantine
from receiver.core.repair import reports
from receiver.core.repair.discards import discard_events
from receiver.core.repair.results import discard_results
from receiver.core.restore.fence import Fence
from receiver.core.setup.admission import Refusal
from tests.support.processes.waiting import eventually, until


@pytest.fixture
def quarantine(history):
    return Quarantine(history.lanes, **history.scope)


async def refused(history, state):
    """Return an event in the quarantine, and the id of its delivery in this state."""
    event = await history.result(state)
    delivery_id = (await history.delivery_of(event))["delivery_id"]
    await history.refuse(event, delivery_id)
    return event, delivery_id


async def state_of(history, event):
    return (await history.delivery_of(event))["state"]


async def test_the_page_logs_a_discard_that_orbit_does_not_permit(history, quarantine, monkeypatch):
    async def denied(*_, **__):
        raise HTTPError(403, "PERMISSION_DENIED", "0" * 32)

    monkeypatch.setattr(OrbitClient, "record_events", denied)
    _, delivery_id = await refused(history, "ACKED")
    with capture_logs() as lines:
        assert await discard_results(history.client, history.subscription_id, quarantine, [delivery_id]) == {
            delivery_id
        }
    assert "Orbit not told of a discard" in [line["event"] for line in lines]


async def test_a_discard_is_not_reported_once_a_restore_has_begun(history, quarantine, monkeypatch):
    event, delivery_id = await refused(history, "ACKED")
    await Fence(history.scope).resume(history.lanes)
    await discard_events(quarantine, delivery_id)
    read_exemptions = reports.read_exemptions

    async def during_a_restore(*arguments):
        await history.sql("UPDATE 0_receiver_fence SET raised_at = '2020-01-01' WHERE consumer_name <> ''")
        return await read_exemptions(*arguments)

    monkeypatch.setattr(reports, "read_exemptions", during_a_restore)
    with pytest.raises(Refusal):
        await reports.report_discarded(history.client, history.subscription_id, quarantine, [delivery_id])
    assert await state_of(history, event) == "ACKED"


async def test_only_a_stored_result_without_a_conflict_is_reported(history):
    unstored, _ = await refused(history, "DISCARDED")
    conflicting, _ = await refused(history, "DISCARDED")
    await history.store(conflicting)
    await history.sql("UPDATE receiver_inbox SET event_sha256 = REPEAT('0', 64)")
    stored = await history.stored("DISCARDED")

    with capture_logs() as lines:
        reporting = asyncio.create_task(
            reports.keep_reporting_stored(history.client, history.lanes, history.settings, (), every_s=3600)
        )
        await eventually(lambda: state_of(history, stored), lambda state: state == "ACKED")
        await until(lambda: any(line["event"] == "stored results reported" for line in lines))
        reporting.cancel()
        await asyncio.wait({reporting})

    assert [await state_of(history, event) for event in (unstored, conflicting)] == ["DISCARDED", "DISCARDED"]
