"""Requests for a retry in the old form. The statements here have the effect of those of 0.13.0."""

from datetime import datetime

import pytest

from receiver.core.quarantine.rows import Quarantine, RetryNote
from receiver.core.records import old_requests
from receiver.core.records.access import RowReader
from receiver.core.repair.discards import discard_events
from tests.integration.receiver.core.quarantine.test_rows import admit, conflict, opened

ONE = conflict(1).delivery_id
ADD_NOTE = "detail = CONCAT(detail, '\n\tRetry requested at 2026-01-02 03:04:05.000000 after refusal 3')"
NOTE = RetryNote(datetime(2026, 1, 2, 3, 4, 5), 3)  # noqa: DTZ001
REQUEST = "times_seen = IF(discarded_at IS NULL, 0, 3), discarded_at = IF(discarded_at IS NULL, NULL, '9999-12-31')"
IS_REQUESTED = "(discarded_at IS NULL AND times_seen = 0 OR discarded_at = '9999-12-31')"

pytestmark = pytest.mark.oceanbase


@pytest.fixture(params=["open", "discarded"])
async def quarantine(request, receiver):
    quarantine = opened(receiver)
    await quarantine.keep(conflict(1))
    await discard_events(quarantine, *[ONE] * (request.param == "discarded"))
    return quarantine


async def adopt(quarantine: Quarantine, check=admit):
    await old_requests.adopt_all(RowReader(quarantine.lane, quarantine.scope, 30), check)


async def requests(quarantine):
    return [delivery_id async for delivery_id in quarantine.requested_retries()]


@pytest.mark.parametrize("has_note", [True, False])
async def test_a_stored_request_is_adopted(receiver, quarantine, has_note):
    (before,) = await quarantine.list_entries()
    await receiver.sql(f"UPDATE receiver_quarantine SET {', '.join([REQUEST, *[ADD_NOTE] * has_note])}")
    await adopt(quarantine)
    (entry,) = await quarantine.list_entries()
    assert (entry.is_retry_requested, entry.retry, await requests(quarantine)) == (
        True,
        NOTE if has_note else None,
        [ONE],
    )
    assert (entry.state, entry.detail, entry.message) == (before.state, before.detail, None)


async def test_a_request_needs_no_old_form(receiver, quarantine):
    (row,) = await receiver.sql("SELECT times_seen, discarded_at, detail FROM receiver_quarantine")
    await quarantine.request_retry([ONE])
    await receiver.sql("UPDATE receiver_quarantine SET times_seen = %s, discarded_at = %s, detail = %s", *row.values())
    await adopt(quarantine)
    assert await quarantine.take_request(ONE, 3600, admit)


async def test_a_request_and_a_lease_are_also_written_in_the_old_form(receiver, quarantine):
    is_leased = "last_seen_at > UTC_TIMESTAMP(6) + INTERVAL 1 MINUTE"
    seen = f"SELECT {is_leased} AS leased FROM receiver_quarantine WHERE {IS_REQUESTED}"
    await quarantine.request_retry([ONE])
    assert await receiver.sql(seen) == [{"leased": 0}]
    assert await quarantine.take_request(ONE, 3600, admit)
    assert await receiver.sql(seen) == [{"leased": 1}]
    await discard_events(quarantine, ONE)
    assert await receiver.sql(seen) == []


async def test_a_stored_request_is_adopted_beside_an_earlier_note(receiver, quarantine):
    await quarantine.note_retry([ONE])
    await receiver.sql(f"UPDATE receiver_quarantine SET {REQUEST}")
    await adopt(quarantine)
    assert await requests(quarantine) == [ONE]


async def test_a_stored_discard_withdraws_a_request(receiver, quarantine):
    await quarantine.request_retry([ONE])
    await receiver.sql("UPDATE receiver_quarantine SET times_seen = 1, discarded_at = UTC_TIMESTAMP(6)")
    assert not await quarantine.take_request(ONE, 3600, admit)


async def test_a_discard_withdraws_a_stored_request(receiver, quarantine):
    await receiver.sql(f"UPDATE receiver_quarantine SET {REQUEST}, {ADD_NOTE}")
    await discard_events(quarantine, ONE)
    await adopt(quarantine)
    (entry,) = await quarantine.list_entries()
    assert (entry.is_retry_requested, entry.times_seen, entry.retry) == (False, 3, NOTE)


async def test_all_notes_are_adopted_page_by_page(receiver, quarantine, monkeypatch):
    monkeypatch.setattr(old_requests, "PAGE_SIZE", 1)
    await quarantine.keep(conflict(2))
    await receiver.sql(f"UPDATE receiver_quarantine SET discarded_at = '2026-01-03', {ADD_NOTE}")
    await adopt(quarantine)
    assert [entry.retry for entry in await quarantine.list_entries()] == [NOTE, NOTE]


async def test_an_unknown_type_is_adopted_unless_the_check_refuses(receiver, quarantine):
    async def refuse(_):
        raise PermissionError

    await receiver.sql("UPDATE receiver_quarantine SET detail = 'NoRoute at shop.py:7: no function'")
    with pytest.raises(PermissionError):
        await adopt(quarantine, refuse)
    assert await receiver.sql("SELECT 1 FROM receiver_retries") == []
    await adopt(quarantine)
    assert [entry.is_unknown_type for entry in await quarantine.list_entries()] == [True]
