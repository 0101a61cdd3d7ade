"""Refused events that the quarantine cannot take, or can take only in part."""

from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from receiver.core.inbox.outcome import HandlerFailed, Outcome
from receiver.core.quarantine import keeper, rows
from receiver.core.quarantine.keeper import QuarantineWriter
from receiver.core.quarantine.refusal import RefusedEvent
from receiver.core.quarantine.rows import Quarantine
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id


@pytest.fixture
def quarantine(receiver):
    return Quarantine(receiver.lane(), consumer_name=NAME, queue_id=QUEUE)


def failure(number):
    error = HandlerFailed(an_id(number), "KeyError", "shop.py:7", None, "", KeyError(number))
    return an_id(number, kind="d"), an_event(number), Outcome.HANDLER_FAILED, error


async def kept(quarantine):
    return [entry.event_id for entry in await quarantine.list_entries()]


@pytest.mark.parametrize("limit", ["MAX_QUEUED_EVENTS", "MAX_QUEUED_CHARACTERS"])
async def test_a_flood_is_counted_and_not_queued(quarantine, monkeypatch, limit):
    one = 1 if limit == "MAX_QUEUED_EVENTS" else RefusedEvent.from_error(*failure(1)).characters
    monkeypatch.setattr(keeper, limit, one)
    monkeypatch.setattr(keeper, "SHUTDOWN_WAIT_S", DEADLINE_S)
    writer = QuarantineWriter(quarantine)
    async with writer.running():
        for number in (1, 2):
            writer.keep(*failure(number))
    assert (await kept(quarantine), writer.failed) == ([an_id(1)], 1)


async def test_a_stop_names_what_was_not_kept(quarantine, monkeypatch):
    monkeypatch.setattr(keeper, "SHUTDOWN_WAIT_S", 0)
    writer = QuarantineWriter(quarantine)
    with capture_logs() as lines:
        async with writer.running():
            for number in (1, 2):
                writer.keep(*failure(number))
    assert [line["event"] for line in lines] == ["refused event not kept"]


async def test_an_outage_is_no_reason_for_the_quarantine(quarantine, monkeypatch):
    monkeypatch.setattr(keeper, "SHUTDOWN_WAIT_S", DEADLINE_S)
    writer = QuarantineWriter(quarantine)
    async with writer.running():
        writer.keep(an_id(1, kind="d"), an_event(1), Outcome.UNAVAILABLE, OSError())
    assert (await kept(quarantine), writer.failed) == ([], 0)


async def test_a_reused_row_leaves_no_exception_behind(receiver, quarantine, monkeypatch):
    monkeypatch.setattr(rows, "MAX_EVENTS", 1)
    await quarantine.keep(RefusedEvent.from_error(*failure(1)))
    await receiver.store().apply(an_event(1))
    await quarantine.keep(RefusedEvent.from_error(*failure(2)))
    assert await receiver.sql("SELECT delivery_id FROM receiver_failures") == [{"delivery_id": an_id(2, kind="d")}]


async def test_a_result_that_has_given_up_stays_so_after_a_failed_retry(quarantine):
    refused = RefusedEvent.from_error(*failure(1))
    await quarantine.keep(replace(refused, detail=f"{refused.detail}: {rows.GIVEN_UP_SUFFIX}"))
    await quarantine.keep_again(*await quarantine.list_entries(), refused)
    (entry,) = await quarantine.list_entries()
    assert (entry.has_given_up, entry.times_seen) == (True, 2)


async def test_a_defect_does_not_end_the_writer(quarantine, monkeypatch):
    async def defect(_refused):
        raise LookupError

    monkeypatch.setattr(keeper, "SHUTDOWN_WAIT_S", DEADLINE_S)
    monkeypatch.setattr(quarantine, "keep", defect)
    writer = QuarantineWriter(quarantine)
    async with writer.running():
        for number in (1, 2):
            writer.keep(*failure(number))
    assert writer.failed == 2
