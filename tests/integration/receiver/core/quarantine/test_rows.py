"""Refused events in the table: one row for each delivery, a limited number of rows, and what became of them."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

import pytest
from structlog.testing import capture_logs

from receiver.core.inbox.outcome import EventConflict, HandlerFailed, Outcome, VersionConflict
from receiver.core.quarantine import rows
from receiver.core.quarantine.keeper import QuarantineWriter
from receiver.core.quarantine.refusal import RefusedEvent, UnparsedEvent
from receiver.core.quarantine.rows import Quarantine, QuarantineFull
from receiver.core.records import quarantine as table
from receiver.core.records import view_sql
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair.discards import discard_events
from receiver.core.setup.names import ReceiverNames, take_over_refused
from tests.support.processes.waiting import DEADLINE_S, until
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.quarantine.rows import QuarantineEntry
    from tests.support.receiver.fixtures.database import ReceiverDatabase


def opened(receiver: ReceiverDatabase, **scope: str) -> Quarantine:
    return Quarantine(receiver.lane(), **{"consumer_name": NAME, "queue_id": QUEUE, **scope})


def facts(number: int, event: Event | None = None) -> tuple[str, Event, Outcome, EventConflict]:
    event = event or an_event(number)
    error = EventConflict(event.event_id, "0" * 64, event.sha256)
    return an_id(number, kind="d"), event, Outcome.EVENT_CONFLICT, error


def conflict(number: int, event: Event | None = None) -> RefusedEvent:
    return RefusedEvent.from_error(*facts(number, event))


async def states(quarantine: Quarantine) -> dict[str, QuarantineState]:
    return {entry.delivery_id: entry.state for entry in await quarantine.list_entries()}


@pytest.mark.oceanbase
async def test_a_delivery_that_is_refused_again_is_counted_in_its_row(receiver: ReceiverDatabase) -> None:
    quarantine = opened(receiver)
    await quarantine.keep(conflict(1))
    # On OceanBase, the times of statements in quick succession can be out of order.
    await receiver.sql("UPDATE receiver_quarantine SET first_seen_at = '2026-01-01', last_seen_at = '2026-01-01'")
    for _ in range(2):
        await quarantine.keep(conflict(1))
    (entry,) = await quarantine.list_entries()
    assert (entry.times_seen, entry.state, entry.reason) == (3, QuarantineState.OPEN, Outcome.EVENT_CONFLICT)
    assert entry.first_seen_at < entry.last_seen_at
    assert (entry.recorded_event_id, entry.recorded_sha256) == (an_id(1), "0" * 64)
    assert await opened(receiver, consumer_name="other").list_entries() == []
    assert await quarantine.read(entry.delivery_id) == (entry, an_event(1).text)


@pytest.mark.oceanbase
async def test_a_discarded_event_stays_discarded(receiver: ReceiverDatabase) -> None:
    quarantine = opened(receiver)
    await quarantine.keep(conflict(1))
    await discard_events(quarantine, an_id(1, kind="d"))
    await discard_events(quarantine, an_id(2, kind="d"))
    await quarantine.keep(conflict(1))
    assert (await states(quarantine), await quarantine.open_delivery_ids()) == (
        {an_id(1, kind="d"): QuarantineState.DISCARDED},
        set(),
    )
    await quarantine.keep(conflict(1, an_event(1, version=2)))
    (entry,) = await quarantine.list_entries()
    assert (entry.state, entry.times_seen, entry.event_sha256) == (
        QuarantineState.DISCARDED,
        3,
        an_event(1, version=2).sha256,
    )
    assert await quarantine.discarded_among([an_id(1), an_id(2)]) == {an_id(1)}


async def test_a_version_conflict_names_the_other_event_and_its_digest(receiver: ReceiverDatabase) -> None:
    store, quarantine = receiver.store(), opened(receiver)
    first, second = an_event(1), an_event(2, event_type="task.failed")
    await store.apply(first)
    with pytest.raises(VersionConflict) as raised:
        await store.apply(second)
    await quarantine.keep(RefusedEvent.from_error(an_id(2, kind="d"), second, raised.value.outcome, raised.value))
    (entry,) = await quarantine.list_entries()
    assert (entry.recorded_event_id, entry.recorded_sha256) == (first.event_id, first.sha256)
    # When the other event is gone, this one is stored, and nobody has to mark it.
    await receiver.sql("DELETE FROM receiver_inbox")
    await receiver.sql("DELETE FROM receiver_task_views")
    await store.apply(second)
    assert await states(quarantine) == {entry.delivery_id: QuarantineState.STORED}


async def test_when_it_is_full_only_the_row_of_a_stored_event_is_used_again(
    receiver: ReceiverDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "MAX_EVENTS", 3)
    quarantine = opened(receiver)
    for number in (1, 2, 3):
        await quarantine.keep(conflict(number))
    with pytest.raises(QuarantineFull):
        await quarantine.keep(conflict(4))
    await quarantine.keep(conflict(2))
    await discard_events(quarantine, an_id(2, kind="d"))
    await quarantine.keep(conflict(4))
    with pytest.raises(QuarantineFull):
        await quarantine.keep(conflict(5))
    await receiver.store().apply(an_event(3))
    await quarantine.keep(conflict(5))
    found = {entry.delivery_id: entry for entry in await quarantine.list_entries()}
    assert found.keys() == {an_id(number, kind="d") for number in (1, 2, 4, 5)}
    new: QuarantineEntry = found[an_id(5, kind="d")]
    assert (new.state, new.times_seen, new.event_id) == (QuarantineState.OPEN, 1, an_id(5))


async def test_a_full_table_only_gets_updates_and_is_named_in_one_warning(
    receiver: ReceiverDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "MAX_EVENTS", 1)
    monkeypatch.setattr("receiver.core.quarantine.keeper.PAUSE_S", 3600)
    lane = receiver.lane()
    keeper = QuarantineWriter(Quarantine(lane, consumer_name=NAME, queue_id=QUEUE))
    with capture_logs() as lines:
        async with keeper.running():
            for number in (*range(1, 100), 1):
                keeper.keep(*facts(number))
            await until(lambda: keeper.failed == 98 and lane.tally.committed == 2)
    assert [line["event_id"] for line in lines] == [an_id(2)]
    assert await receiver.sql("SELECT times_seen FROM receiver_quarantine") == [{"times_seen": 2}]


async def test_only_the_events_own_key_is_shown_and_found(receiver: ReceiverDatabase) -> None:
    quarantine = opened(receiver)
    texts = (
        r'{"handler":"pay","key":"a\"%_","labels":{"key":"b"},"occurred_at":""}',
        '{"labels":{"key":"b"},"occurred_at":"","result":{"handler":"c","key":"b"}}',
        '{"key":7}',
    )
    for number, text in enumerate(texts):
        await quarantine.keep(
            RefusedEvent.from_error(an_id(number, kind="d"), UnparsedEvent(text), Outcome.INVALID, ValueError("wrong"))
        )
    assert {(entry.key, entry.handler) for entry in await quarantine.list_entries()} == {('a"%_', "pay"), (None, None)}
    assert [len(await quarantine.search(None, key)) for key in ('a"%_', "a", "b", None)] == [1, 0, 0, 0]


async def test_every_statement_finds_its_rows_by_the_key(receiver: ReceiverDatabase) -> None:
    await opened(receiver).keep(conflict(1))
    # MySQL 8.0 rightly scans an empty inbox.
    store = receiver.store()
    for number in range(1, 21):
        await store.apply(an_event(number, version=number))
    await receiver.sql("ANALYZE TABLE receiver_inbox")
    scope = {"consumer_name": NAME, "queue_id": QUEUE}
    given: dict[str, Any] = {**scope, "delivery_id": "d", "event_sha256": "", "task_ids": ["t"], "new_id": "n"}
    given |= dict.fromkeys(("reason", "detail", "recorded_event_id", "recorded_sha256", "id", "member"), "")
    given |= {"most": 1, "ids": [an_id(1, kind="d")]}
    for statement in (
        table.RECORD_REPEAT, table.COUNT, table.FIND_REUSABLE, table.REUSE, table.LIST, table.READ, table.OPEN_IDS,
        table.DISCARD, table.SET_DIGEST, table.SEARCH, table.STATES, table.DISCARDED_AMONG, view_sql.LAST_EVENTS,
        table.OPEN_OCCURRED_AT, table.STORED_IDS,
    ):  # fmt: skip
        sql = statement.sql({name: given[name] for name in set(statement.names)}).decode()
        plan = await receiver.sql(f"EXPLAIN FORMAT=TRADITIONAL {sql.replace('%', '%%')}")
        for row in plan:
            own = row["table"] is None or row["table"].startswith("<")  # the statement's own list of ids
            assert own or row["key"] in {"PRIMARY", "by_state", "by_event"}, (sql, row)


async def test_what_cannot_be_written_is_logged_and_the_keeper_goes_on(
    receiver: ReceiverDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("receiver.core.quarantine.keeper.SHUTDOWN_WAIT_S", DEADLINE_S)
    keeper = QuarantineWriter(opened(receiver))
    await receiver.sql("RENAME TABLE receiver_quarantine TO elsewhere")
    with capture_logs() as lines:
        async with keeper.running():
            keeper.keep(*facts(1))
            await until(lambda: keeper.failed > 0)
            await receiver.sql("RENAME TABLE elsewhere TO receiver_quarantine")
            keeper.keep(*facts(2))
    assert [(line["event"], line["event_id"]) for line in lines] == [("refused event not kept", an_id(1))]
    assert "error 1146" in lines[0]["reason"]
    assert (await states(opened(receiver))).keys() == {an_id(2, kind="d")}


async def admit(_: object) -> None:
    pass


@pytest.mark.parametrize("is_discarded", [False, True])
async def test_a_request_has_one_taker_until_its_lease_ends(receiver: ReceiverDatabase, is_discarded: bool) -> None:
    quarantine, refused = opened(receiver), conflict(1)
    one = refused.delivery_id
    await quarantine.keep(refused)
    await discard_events(quarantine, *[one] * is_discarded)
    assert not await quarantine.take_request(one, 3600, admit)

    await quarantine.request_retry([one])
    assert [found async for found in quarantine.requested_retries()] == [one]
    assert [page async for page in quarantine.discarded_before(datetime(2100, 1, 1), 10)] == []  # noqa: DTZ001
    assert await quarantine.take_request(one, 0, admit)  # and this taker dies
    assert await quarantine.take_request(one, 3600, admit)
    await quarantine.request_retry([one])
    assert not await quarantine.take_request(one, 3600, admit)

    await quarantine.keep(refused)
    (entry,) = await quarantine.list_entries()
    assert (entry.is_retry_requested, entry.state) == (
        False,
        QuarantineState.DISCARDED if is_discarded else QuarantineState.OPEN,
    )
    assert [found async for found in quarantine.requested_retries()] == []


@pytest.mark.oceanbase
@pytest.mark.parametrize("is_discarded", [False, True])
async def test_a_requested_retry_keeps_the_history(receiver: ReceiverDatabase, is_discarded: bool) -> None:
    error = HandlerFailed(an_id(1), "KeyError", "shop.py:7", None, "long " * 200, KeyError("USD"))
    refused = RefusedEvent.from_error(an_id(1, kind="d"), an_event(1), Outcome.HANDLER_FAILED, error)
    quarantine, one = opened(receiver), refused.delivery_id

    async def history() -> tuple[int, int, bool]:
        (entry,) = await quarantine.list_entries()
        assert (entry.detail, (await quarantine.read_failure(one)).message) == (refused.detail, "'USD'")
        return entry.times_seen, entry.retry.failures, entry.has_retry_failed

    for _ in range(3):
        await quarantine.keep(refused)
    await discard_events(quarantine, *[one] * is_discarded)
    for _ in range(2):  # a double click
        await quarantine.request_retry([one])
        assert await history() == (3, 3, False)
    for times_seen in (4, 5):
        await quarantine.keep(refused)
        assert await history() == (times_seen, 3, True)
    await quarantine.request_retry([one])
    await quarantine.end_request(one)
    assert await history() == (5, 5, False)


@pytest.mark.oceanbase
async def test_a_request_follows_its_entry_to_a_new_name(receiver: ReceiverDatabase) -> None:
    quarantine, refused = opened(receiver), conflict(1)
    await quarantine.keep(refused)
    await quarantine.request_retry([refused.delivery_id])
    names = ReceiverNames("renamed", (NAME,))
    await quarantine.lane.run(lambda tx: take_over_refused(tx, QUEUE, names), budget_s=DEADLINE_S)
    renamed = opened(receiver, consumer_name="renamed")
    assert [found async for found in renamed.requested_retries()] == [refused.delivery_id]
