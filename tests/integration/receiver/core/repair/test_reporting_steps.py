"""What is reported to Orbit, also to a node that cannot record events, and what is not."""

import asyncio

import pytest
from structlog.testing import capture_logs

from orbit.sdk import HTTPError, OrbitClient, ReplaySource
from receiver.core.quarantine.rows import Quarantine
from receiver.core.repair import reports
from receiver.core.repair.discards import discard_events
from receiver.core.repair.results import discard_results
from receiver.core.restore.adoption import Adoption
from receiver.core.restore.fence import Fence
from receiver.core.setup.admission import Refusal
from tests.support.processes.waiting import eventually, until


@pytest.fixture
def quarantine(history):
    return Quarantine(history.lanes, **history.scope)


def without_route(monkeypatch, name):
    async def missing(*_, **__):
        raise HTTPError(404, "NOT_FOUND", "0" * 32)

    monkeypatch.setattr(OrbitClient, name, missing)


@pytest.fixture
def older_node(monkeypatch):
    without_route(monkeypatch, "record_events")


async def refused(history, state):
    """Return an event in the quarantine, and the id of its delivery in this state."""
    event = await history.result(state)
    delivery_id = (await history.delivery_of(event))["delivery_id"]
    await history.refuse(event, delivery_id)
    return event, delivery_id


async def earlier(history):
    event = await history.result()
    await history.in_orbit("DELETE FROM deliveries WHERE event_id = %s", event.event_id)
    return event


async def state_of(history, event):
    return (await history.delivery_of(event))["state"]


@pytest.mark.usefixtures("older_node")
async def test_an_older_node_sends_a_stored_result_again(history, quarantine):
    (expired, first), (discarded, second) = await refused(history, "EXPIRED"), await refused(history, "DISCARDED")
    replayed = await earlier(history)
    stored = {first: expired.event_id, second: discarded.event_id, replayed.event_id: replayed.event_id}

    assert await reports.report_stored(history.client, history.subscription_id, quarantine, stored) == {second}

    states = [await state_of(history, event) for event in (expired, discarded, replayed)]
    assert states == ["PENDING", "DISCARDED", "ACKED"]


@pytest.mark.usefixtures("older_node")
async def test_an_older_node_does_not_cover_a_retry_after_a_discard_that_it_lacks(history, quarantine):
    event, delivery_id = await refused(history, "ACKED")
    await discard_events(quarantine, delivery_id)
    stored = {delivery_id: event.event_id}
    assert await reports.report_stored(history.client, history.subscription_id, quarantine, stored) == {delivery_id}


@pytest.mark.usefixtures("older_node")
async def test_an_older_node_records_a_replayed_result_once_it_is_stored(history, monkeypatch):
    event, adoption = await earlier(history), Adoption(history.client, history.subscription_id)
    (entry,) = (await history.client.list_replay(history.subscription_id, source=ReplaySource.EARLIER)).entries
    assert await adoption.adopt([entry]) == {}
    await adoption.acknowledge([event.event_id], ReplaySource.EARLIER)
    assert (await state_of(history, event), adoption.records_stored) == ("ACKED", True)

    without_route(monkeypatch, "note_replayed")
    await adoption.acknowledge([event.event_id], ReplaySource.SUBSCRIBED)
    assert adoption.records_stored
    await adoption.acknowledge([event.event_id], ReplaySource.EARLIER)
    assert not adoption.records_stored


@pytest.mark.usefixtures("older_node")
async def test_the_page_logs_a_discard_that_an_older_node_lacks(history, quarantine):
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
        await history.sql("UPDATE 0_receiver_fence SET raised_at = '2020-01-01'")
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
