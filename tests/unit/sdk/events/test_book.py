"""The lease table, first case by case, then against every order of events that hypothesis thinks of."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule, run_state_machine_as_test

from orbit.protocol.errors import ErrorCode
from orbit.protocol.events.event import Event
from orbit.protocol.events.frames import Proof
from orbit.protocol.events.verdicts import Disposition, Verdict
from orbit.protocol.json.values import Secret, parse_time
from orbit.sdk.events.book import FINISHED_REMEMBERED, HeldDelivery, Lease, LeaseTable, Report, Stage
from tests.support.sdk.consuming import whole

ACKED_AT = parse_time("2026-11-30T08:00:00Z", "acked_at")
EVENT = Event.parse(
    b'{"event_id":"00000000000000000000000000000001","event_type":"task.cancelled","occurred_at":"2026-11-30T08:00:00Z",'
    b'"queue_id":"00000000000000000000000000000002","state":"CANCELLED","task_id":"00000000000000000000000000000003",'
    b'"task_version":"2"}'
)


def proof(number: int, epoch: int = 1) -> Proof:
    return Proof(delivery_id=f"{number:032x}", epoch=epoch, lease_secret=Secret("A" * 43))


def lease(number: int, epoch: int = 1, start_by: float = 100.0) -> Lease:
    return Lease(
        proof=proof(number, epoch), event=EVENT, attempt=1, attempt_budget=10, deadline=start_by, start_by=start_by
    )


def acked(one: Proof) -> Verdict:
    return Verdict(delivery_id=one.delivery_id, epoch=one.epoch, disposition=Disposition.ACKED, acked_at=ACKED_AT)


def refused(one: Proof, code: ErrorCode = ErrorCode.STALE_EPOCH) -> Verdict:
    return Verdict(delivery_id=one.delivery_id, epoch=one.epoch, disposition=Disposition.REFUSED, code=code)


def released(one: Proof) -> Verdict:
    return Verdict(delivery_id=one.delivery_id, epoch=one.epoch, disposition=Disposition.RELEASED)


def started(table: LeaseTable, now: float = 0.0) -> HeldDelivery:
    held = table.start(now)
    assert held is not None
    return held


def told(table: LeaseTable, *, give_back: bool = True) -> list[tuple[int, int, bool | None]]:
    """What the lease table reports next: number, epoch and `started` of each."""
    batch = table.batch(64, give_back=give_back)
    return [(int(one.proof.delivery_id, 16), one.proof.epoch, one.started) for one in batch]


def test_deliveries_start_in_their_order_up_to_the_concurrency() -> None:
    table = LeaseTable(2, 3)
    for number in (3, 1, 2):
        table.take(lease(number))
    assert [int(started(table).lease.proof.delivery_id, 16) for _ in range(2)] == [3, 1]
    assert table.start(0.0) is None
    assert (table.counts.running, table.counts.waiting) == (2, 1)


def test_a_finished_delivery_is_pending_until_its_verdict() -> None:
    table = LeaseTable(1, 1)
    table.take(lease(1))
    table.finish(started(table))
    assert (table.counts.pending, table.settled) == (1, False)
    assert told(table) == [(1, 1, None)]
    assert told(table) == []
    assert table.settle([acked(proof(1))]) == []
    assert (table.counts.acknowledged, table.counts.pending, table.settled) == (1, 0, True)


def test_what_was_sent_without_a_verdict_is_reported_again_first() -> None:
    table = LeaseTable(3, 0)
    for number in (1, 2, 3):
        table.take(lease(number))
    held = [started(table) for _ in range(3)]
    table.finish(held[1])
    table.fail(held[0])
    assert told(table) == [(2, 1, None)]
    assert told(table) == [(1, 1, True)]
    table.finish(held[2])
    table.lost()
    assert told(table) == [(2, 1, None), (3, 1, None)]
    assert told(table) == [(1, 1, True)]


def test_a_batch_is_of_one_kind_and_one_size() -> None:
    table = LeaseTable(4, 0)
    for number in range(4):
        table.take(lease(number))
    held = [started(table) for _ in range(4)]
    table.finish(held[0])
    table.fail(held[1])
    table.finish(held[2])
    table.finish(held[3])
    assert [len(table.batch(2, give_back=True)) for _ in range(4)] == [2, 1, 1, 0]


def test_a_newer_lease_takes_the_place_of_the_older_at_every_stage() -> None:
    table = LeaseTable(1, 2)
    for number in (1, 2, 3):
        table.take(lease(number))
    running = started(table)
    table.take(lease(1, 2))
    table.take(lease(2, 2, start_by=200.0))
    assert (table.counts.superseded, table.counts.running, table.counts.waiting) == (2, 1, 2)
    table.expire(150.0)
    assert told(table) == [(3, 1, False)]
    table.finish(running)
    table.take(lease(1, 3))
    assert told(table) == [(1, 3, None)]
    assert table.settle([acked(proof(1, 3))]) == []
    assert whole(table.counts)


def test_the_verdict_on_a_replaced_lease_means_nothing() -> None:
    table = LeaseTable(1, 0)
    table.take(lease(1))
    table.finish(started(table))
    told(table)
    table.take(lease(1, 2))
    assert table.settle([refused(proof(1))]) == []
    assert (table.counts.refused, table.counts.pending) == (0, 1)
    told(table)
    table.settle([acked(proof(1, 2))])
    assert (table.counts.acknowledged, table.settled) == (1, True)


def test_a_lease_that_is_not_newer_is_ignored() -> None:
    table = LeaseTable(1, 1)
    table.take(lease(1, 2))
    table.take(lease(1, 2))
    table.take(lease(1, 1))
    assert (table.counts.received, table.counts.superseded, table.counts.waiting) == (1, 0, 1)


def test_a_delivery_whose_ack_came_too_late_is_not_handled_again() -> None:
    table = LeaseTable(1, 0)
    table.take(lease(1))
    table.finish(started(table))
    told(table)
    assert table.settle([refused(proof(1))]) == [refused(proof(1))]
    assert (table.counts.refused, table.counts.pending) == (1, 0)
    table.take(lease(1, 3))
    assert table.start(0.0) is None
    assert told(table) == [(1, 3, None)]
    table.settle([acked(proof(1, 3))])
    table.take(lease(1, 4))
    assert table.start(0.0) is not None, "once it is acknowledged it is forgotten"


def test_another_refusal_is_not_remembered() -> None:
    table = LeaseTable(1, 0)
    table.take(lease(1))
    table.finish(started(table))
    told(table)
    table.settle([refused(proof(1), ErrorCode.INVALID_PROOF)])
    table.take(lease(1, 2))
    assert table.start(0.0) is not None


def test_what_is_remembered_is_bounded() -> None:
    table = LeaseTable(1, 0)
    for number in range(FINISHED_REMEMBERED + 1):
        table.take(lease(number))
        table.finish(started(table))
        told(table)
        table.settle([refused(proof(number))])
    assert len(table._finished) == FINISHED_REMEMBERED
    table.take(lease(0, 2))
    assert table.start(0.0) is not None


def test_what_is_over_the_room_is_given_back() -> None:
    table = LeaseTable(1, 1)
    for number in (1, 2, 3):
        table.take(lease(number))
    assert told(table) == [(3, 1, False)]
    assert (table.counts.released, table.counts.waiting) == (1, 2)


def test_not_taking_gives_back_what_waits_and_what_comes() -> None:
    table = LeaseTable(1, 2)
    for number in (1, 2):
        table.take(lease(number))
    started(table)
    table.stop_taking()
    table.take(lease(3))
    assert table.capacity == 0
    assert told(table, give_back=False) == []
    assert not table.has_batch(give_back=False)
    assert told(table) == [(2, 1, False), (3, 1, False)]
    table.settle([released(proof(2)), released(proof(3))])
    assert (table.counts.running, table.counts.released, table.settled) == (1, 2, True)


def test_what_a_handler_has_not_begun_with_is_given_back_like_what_waited() -> None:
    table = LeaseTable(1, 0)
    table.take(lease(1))
    table.withdraw(started(table))
    assert told(table, give_back=False) == []
    assert told(table) == [(1, 1, False)]
    assert (table.counts.failed, table.counts.released, table.counts.running) == (0, 1, 0)


def test_an_invalid_event_is_released_as_started() -> None:
    table = LeaseTable(1, 0)
    table.reject(proof(1))
    assert told(table) == [(1, 1, True)]
    assert (table.counts.received, table.counts.invalid) == (1, 1)


def test_capacity_leaves_out_what_an_earlier_connection_brought() -> None:
    table = LeaseTable(2, 2)
    assert table.capacity == 4
    for number in (1, 2, 3):
        table.take(lease(number))
    assert table.capacity == 4
    table.lost()
    assert table.capacity == 1
    table.take(lease(1, 2))
    assert table.capacity == 2, "the new lease is this connection's"
    table.fail(started(table))
    assert table.capacity == 2
    table.fail(started(table))
    assert table.capacity == 3


def test_what_waits_too_long_is_found() -> None:
    assert LeaseTable(1, 3).next_start_by is None
    table = LeaseTable(1, 3)
    table.take(lease(1))
    started(table)
    table.take(lease(2, start_by=20.0))
    table.take(lease(3, start_by=10.0))
    assert table.next_start_by == 10.0
    table.expire(9.99)
    assert table.counts.waiting == 2
    table.expire(10.0)
    assert told(table) == [(3, 1, False)]
    assert table.next_start_by == 20.0


class Consumer(RuleBasedStateMachine):
    """A lease table between a platform that leases as it likes and handlers that end as they like."""

    def __init__(self) -> None:
        super().__init__()
        self.table = LeaseTable(2, 3)
        self.epochs = dict.fromkeys(range(1, 8), 0)
        self.running: list[HeldDelivery] = []
        self.sent: list[Report] = []
        self.answered_late: list[Report] = []
        self.done: set[str] = set()
        self.now = 0.0

    @rule(number=st.integers(1, 7), newer=st.booleans(), lasts=st.integers(1, 20))
    def deliver(self, number: int, newer: bool, lasts: int) -> None:
        self.epochs[number] += newer or not self.epochs[number]
        self.table.take(lease(number, self.epochs[number], self.now + lasts))

    @rule(number=st.integers(8, 10), epoch=st.integers(1, 3))
    def deliver_invalid(self, number: int, epoch: int) -> None:
        self.table.reject(proof(number, epoch))

    @rule()
    def start(self) -> None:
        held = self.table.start(self.now)
        if held is not None:
            assert held.lease.proof.delivery_id not in self.done, "its handler has finished already"
            assert held not in self.running
            self.running.append(held)

    @precondition(lambda self: self.running)
    @rule(data=st.data())
    def finish(self, data: Any) -> None:
        held = self.running.pop(data.draw(st.integers(0, len(self.running) - 1)))
        self.table.finish(held)
        self.done.add(held.lease.proof.delivery_id)

    @precondition(lambda self: self.running)
    @rule(data=st.data(), begun=st.booleans())
    def fail(self, data: Any, begun: bool) -> None:
        held = self.running.pop(data.draw(st.integers(0, len(self.running) - 1)))
        if begun:
            self.table.fail(held)
        else:
            self.table.withdraw(held)

    @rule(give_back=st.booleans(), size=st.integers(1, 4))
    def send(self, give_back: bool, size: int) -> None:
        batch = self.table.batch(size, give_back=give_back)
        assert len(batch) <= size
        assert len({one.started is None for one in batch}) <= 1
        assert give_back or not any(one.started is False for one in batch)
        self.sent.extend(batch)

    @precondition(lambda self: self.sent)
    @rule(data=st.data(), verdict=st.sampled_from(["done", "stale", "invalid proof"]))
    def answer(self, data: Any, verdict: str) -> None:
        report = self.sent.pop(data.draw(st.integers(0, len(self.sent) - 1)))
        if verdict == "done":
            given = acked(report.proof) if report.started is None else released(report.proof)
        else:
            given = refused(report.proof, ErrorCode.STALE_EPOCH if verdict == "stale" else ErrorCode.INVALID_PROOF)
        self.table.settle([given])
        if report.started is None and verdict != "stale" and report.proof.epoch == self._newest(report):
            self.done.discard(report.proof.delivery_id)

    @rule()
    def lose(self) -> None:
        self.table.lost()
        self.sent.clear()

    @rule(seconds=st.integers(1, 10))
    def wait(self, seconds: int) -> None:
        self.now += seconds
        self.table.expire(self.now)

    @rule()
    def stop_taking(self) -> None:
        self.table.stop_taking()
        assert self.table.counts.waiting == 0

    @rule()
    def take_again(self) -> None:
        self.table.taking = True

    def _newest(self, report: Report) -> int:
        return self.epochs[int(report.proof.delivery_id, 16)]

    @invariant()
    def what_is_kept_up_to_date_is_what_counting_again_gives(self) -> None:
        held = self.table._held.values()
        carried = sum(one.session != self.table.session for one in held)
        assert self.table.capacity == (max(0, 5 - carried) if self.table.taking else 0)
        waiting = [one.lease.start_by for one in held if one.stage is Stage.WAITING]
        assert (self.table.next_start_by is None) == (waiting == [])
        assert self.table.next_start_by is None or self.now < self.table.next_start_by <= min(waiting)

    @invariant()
    def every_lease_is_counted_once(self) -> None:
        assert whole(self.table.counts), self.table.counts

    @invariant()
    def bounds_hold(self) -> None:
        counts = self.table.counts
        assert counts.running == len(self.running) <= 2
        assert counts.waiting + counts.running <= 5
        assert 0 <= self.table.capacity <= 5

    @invariant()
    def every_pending_delivery_is_owed_or_under_way(self) -> None:
        reports = (*self.table._unsent.values(), *self.table._sent.values())
        owed = {one.proof.delivery_id for one in reports if one.started is None}
        assert len(owed) == self.table.counts.pending


@pytest.mark.parametrize("examples", [30, pytest.param(150, marks=pytest.mark.long)])
def test_random_consumers(examples: int) -> None:
    run_state_machine_as_test(Consumer, settings=settings(max_examples=examples, stateful_step_count=60))


def test_the_lease_of_a_running_handler_is_renewed_until_it_takes_too_long_or_is_refused() -> None:
    table = LeaseTable(2, 1, renew_s=50.0)
    for number in (1, 2, 3):
        table.take(replace(lease(number), renew_at=10.0))
    first, _ = started(table), started(table)
    assert table.to_renew(9.0) == []
    assert table.to_renew(10.0) == [proof(1), proof(2)]
    renewed = replace(released(proof(1)), disposition=Disposition.RENEWED)
    table.renewed(renewed, 40.0, 20.0)
    table.renewed(refused(proof(2)), 10.0, 10.0)
    assert first.lease.deadline == 40.0
    assert (table.to_renew(19.0), table.to_renew(20.0), table.to_renew(50.0)) == ([], [proof(1)], [])
    table.finish(first)
    assert table.to_renew(20.0) == []
    table.renewed(replace(renewed, epoch=7), 90.0, 80.0)
    assert first.lease.deadline == 40.0


def test_the_bytes_of_an_earlier_connection_count_until_they_are_acknowledged():
    table, size = LeaseTable(concurrency=4, prefetch=0), len(EVENT.text)
    table.take(lease(1))
    assert table.room(3 * size) == 3 * size
    table.lost()
    table.take(lease(2))
    assert (table.room(3 * size), table.room(size)) == (2 * size, 1)
    table.finish(started(table))
    table.settle([], table.batch(64, give_back=True))
    assert table.room(3 * size) == 3 * size
