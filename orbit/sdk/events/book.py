"""The deliveries that a consumer has, and their states from receipt to the end. No I/O, no clock, no tasks.

    WAITING ──start──▶ RUNNING ──finish──▶ FINISHED ──ACKED or REFUSED──▶ gone
       │                  └──fail──▶ gone (released, its attempt spent)
       └──give back──▶ gone (released, its attempt returned)

Each delivery has only one entry. If it arrives again with a newer lease, the entry gets the new proof, and no second
handler starts. Reports are in a separate queue, because a release is still needed after its entry was removed. A report
stays there until it has a verdict. When the connection is lost, `lost()` puts unanswered reports back to the front,
with the same proofs.

For deliveries in order, a release without a delay *rewinds*, as in go-back-N: later deliveries may be on their way, so
the table gives back all that arrive, until it holds none and Orbit has stopped sending.
"""

from __future__ import annotations

import math
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, NamedTuple, TypeAlias

from orbit.protocol.errors import ErrorCode
from orbit.protocol.events.delays import Delay
from orbit.protocol.events.event import Event
from orbit.protocol.events.frames import Proof
from orbit.protocol.events.verdicts import Disposition, Verdict
from orbit.protocol.json.values import COUNT_MAX
from orbit.protocol.trace import TraceContext

FINISHED_REMEMBERED: Final = 1_024
"""How many deliveries to remember whose ACK came too late. If they return, they are only acknowledged, not handled."""

Key: TypeAlias = tuple[str, int]
"""Delivery id and epoch, which identify one lease."""


class Stage(StrEnum):
    """The state of a delivery in the lease table."""

    WAITING = "WAITING"
    RUNNING = "RUNNING"
    FINISHED = "FINISHED"


@dataclass(slots=True, kw_only=True)
class Lease:
    """One lease of a delivery. `deadline` is its local end, `start_by` the latest time to start, and `renew_at` the
    time to ask for a longer lease if its handler still runs."""

    proof: Proof
    event: Event
    attempt: int
    attempt_budget: int
    deadline: float
    start_by: float
    renew_at: float = math.inf
    trace: TraceContext | None = None
    given_back: bool = False
    delayed: bool = False


@dataclass(slots=True)
class HeldDelivery:
    """A delivery in the lease table. `lease` is its newest lease, and `session` the connection on which that arrived.

    After `renew_until`, the lease is not renewed any more, because the handler probably hangs.
    """

    lease: Lease
    stage: Stage
    session: int
    renew_until: float = -math.inf


class Report(NamedTuple):
    """A report to Orbit about one lease: an ACK if `started` is None, otherwise a release."""

    proof: Proof
    started: bool | None = None
    delay: Delay | None = None

    @property
    def key(self) -> Key:
        """The lease that the report is about."""
        return self.proof.delivery_id, self.proof.epoch

    @property
    def gives_back(self) -> bool:
        """Whether the delivery loses no attempt, so that Orbit may deliver it again at once.

        This also holds with a delay, because a node that knows no delays gets the release without it.
        """
        return self.started is False


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerCounts:
    """The counts of all leases received so far, by outcome or current state.

    Each lease is in exactly one of acknowledged, failed, invalid, released, refused, superseded, waiting, running and
    pending. `reconnects` counts the connections after the first.
    """

    received: int = 0
    acknowledged: int = 0
    """Orbit confirmed the ACK."""
    failed: int = 0
    """The handler raised or was cancelled."""
    invalid: int = 0
    """The event was invalid."""
    released: int = 0
    """Given back before it was started, so it lost no attempt."""
    refused: int = 0
    """Orbit refused the ACK. Another consumer has the delivery, or it will be delivered again."""
    superseded: int = 0
    """A newer lease of the same delivery arrived before this one had ended."""
    waiting: int = 0
    running: int = 0
    pending: int = 0
    """The handler has returned, but the ACK has no verdict yet."""
    reconnects: int = 0


@dataclass(slots=True)
class LeaseTable:
    """The deliveries of one consumer and its outstanding reports. At most `concurrency` run and `prefetch` wait."""

    concurrency: int
    prefetch: int
    renew_s: float = 0.0
    """For how long a lease is renewed while its handler runs."""
    wanted: Callable[[], int] = lambda: COUNT_MAX
    """How many deliveries the handler wants now. More are still accepted, because they may have been on their way."""
    in_order: bool = False
    taking: bool = True
    is_rewinding: bool = False
    session: int = 0
    running: int = 0
    _counts: Counter[str] = field(default_factory=Counter)
    _carried: int = 0
    """How many of the held deliveries an earlier connection brought."""
    _earliest: float = math.inf
    """No waiting delivery must be started before this time; some may only have to be started later."""
    _held: dict[str, HeldDelivery] = field(default_factory=dict)
    _waiting: dict[str, HeldDelivery] = field(default_factory=dict)
    _unsent: dict[Key, Report] = field(default_factory=dict)
    _sent: dict[Key, Report] = field(default_factory=dict)
    _finished: OrderedDict[str, None] = field(default_factory=OrderedDict)

    @property
    def counts(self) -> ConsumerCounts:
        """The current counts."""
        return ConsumerCounts(**self._counts, waiting=len(self._waiting), running=self.running, pending=self._pending)

    @property
    def capacity(self) -> int:
        """The capacity to announce. It is 0 while the consumer takes nothing.

        Orbit only counts deliveries that it sent on this connection. So deliveries from earlier connections must
        be subtracted here.
        """
        if not self.taking or self.is_rewinding:
            return 0
        return max(0, min(self.concurrency + self.prefetch, self.wanted()) - self._carried)

    def room(self, held_bytes: int) -> int:
        """Return how many of `held_bytes` to announce, as for `capacity`. At least 1, because 0 means "no sets"."""
        carried = (held for held in self._held.values() if held.session != self.session)
        return max(1, held_bytes - sum(len(held.lease.event.text.encode()) for held in carried))

    @property
    def _full(self) -> bool:
        # Not those whose ACK is sent: the next set can be read together with the answer, before that is recorded.
        return len(self._held) - min(len(self._sent), self._pending) >= self.concurrency + self.prefetch

    @property
    def _pending(self) -> int:
        return len(self._held) - len(self._waiting) - self.running

    @property
    def settled(self) -> bool:
        """Whether every report has its verdict."""
        return not self._unsent and not self._sent

    @property
    def has_rewound(self) -> bool:
        """Whether all deliveries are back in Orbit, provided that it has confirmed a capacity of 0."""
        return self.is_rewinding and self.settled and not self._held

    @property
    def leases(self) -> set[Key]:
        """All received leases for which a report may still follow."""
        held = {(name, entry.lease.proof.epoch) for name, entry in self._held.items()}
        return held | self._unsent.keys() | self._sent.keys()

    @property
    def next_start_by(self) -> float | None:
        """The time at which `expire` must be called again, because it may be too late to start a waiting delivery."""
        return self._earliest if self._waiting else None

    def take(self, lease: Lease) -> None:
        """Add a lease. It is ignored if the lease table already has the same or a newer lease of the delivery."""
        delivery_id = lease.proof.delivery_id
        held = self._held.get(delivery_id)
        if held is not None and lease.proof.epoch <= held.lease.proof.epoch:
            return
        self._counts["received"] += 1
        if held is not None:
            self._counts["superseded"] += 1
            self._withdraw(held.lease.proof)
            self._carried -= held.session != self.session
            held.lease, held.session = lease, self.session
            self._earliest = min(self._earliest, lease.start_by)
            if held.stage is Stage.FINISHED:
                self._owe(Report(lease.proof))
        elif delivery_id in self._finished:
            self._held[delivery_id] = HeldDelivery(lease, Stage.FINISHED, self.session)
            self._owe(Report(lease.proof))
        elif not self.taking or self.is_rewinding or self._full:
            self._counts["released"] += 1
            self._owe(Report(lease.proof, started=False))
        else:
            self._waiting[delivery_id] = self._held[delivery_id] = HeldDelivery(lease, Stage.WAITING, self.session)
            self._earliest = min(self._earliest, lease.start_by)

    def reject(self, proof: Proof, *, started: bool = True, delay: Delay | None = None) -> None:
        """Add a lease whose event is invalid."""
        self._counts.update(received=1, invalid=1)
        self._owe(Report(proof, started, delay))

    def start(self, now: float) -> HeldDelivery | None:
        """Return the next delivery to run, now RUNNING. None if none is waiting or there is no free place."""
        self.expire(now)
        if self.running >= self.concurrency or not self._waiting:
            return None
        held = self._waiting.pop(next(iter(self._waiting)))
        held.stage = Stage.RUNNING
        held.renew_until = now + self.renew_s
        self.running += 1
        return held

    def to_renew(self, now: float) -> list[Proof]:
        """Return the leases to renew now: those of running handlers whose time is partly over."""
        return [
            held.lease.proof
            for held in self._held.values()
            if held.stage is Stage.RUNNING and held.lease.renew_at <= now < held.renew_until
        ]

    def renewed(self, verdict: Verdict, deadline: float, renew_at: float) -> None:
        """Record the answer to a renewal. After a refusal, this lease is not renewed again."""
        held = self._held.get(verdict.delivery_id)
        if held is None or held.lease.proof.epoch != verdict.epoch:
            return
        if verdict.disposition is Disposition.RENEWED:
            held.lease = replace(held.lease, deadline=deadline, renew_at=renew_at)
        else:
            held.renew_until = -math.inf

    def finish(self, held: HeldDelivery) -> None:
        """Record that the handler has returned. An ACK with the newest proof will be reported."""
        self.running -= 1
        held.stage = Stage.FINISHED
        self._owe(Report(held.lease.proof))

    def fail(self, held: HeldDelivery, delay: Delay | None = None) -> None:
        """Record that the handler has raised. The delivery comes again after `delay`, or when its lease ends."""
        self.running -= 1
        self._forget(held)
        self._counts["failed"] += 1
        self._owe(Report(held.lease.proof, started=True, delay=delay))

    def withdraw(self, held: HeldDelivery, delay: Delay | None = None) -> None:
        """Give back a delivery whose handler was never called or has done nothing: it loses no attempt."""
        self.running -= 1
        self._forget(held)
        self._counts["released"] += 1
        self._owe(Report(held.lease.proof, started=False, delay=delay))

    def expire(self, now: float) -> None:
        """Give back deliveries that have waited too long."""
        if now >= self._earliest:
            self._give_back([held for held in self._waiting.values() if held.lease.start_by <= now])
            self._earliest = min((held.lease.start_by for held in self._waiting.values()), default=math.inf)

    def stop_taking(self) -> None:
        """Give back all waiting deliveries, and from now on all new ones."""
        self.taking = False
        self._give_back(list(self._waiting.values()))

    def has_batch(self, *, give_back: bool, least: int = 1) -> bool:
        """Whether `batch` would return something, and at least this number of reports is waiting."""
        return len(self._unsent) >= least and any(
            give_back or not report.gives_back for report in self._unsent.values()
        )

    def has_only_first_acks(self, *, fewer_than: int) -> bool:
        """Whether all unsent reports are ACKs of a first attempt, and there are fewer than this."""
        return len(self._unsent) < fewer_than and all(
            report.started is None and self._held[report.proof.delivery_id].lease.attempt == 1
            for report in self._unsent.values()
        )

    def batch(self, size: int, *, give_back: bool, acks: int = 0) -> tuple[Report, ...]:
        """Return the next reports, oldest first: only ACKs or only releases, at most `size`, or else `acks` ACKs.

        With `give_back` false, this leaves out reports after which Orbit could deliver again at once.
        """
        ready = [report for report in self._unsent.values() if give_back or not report.gives_back]
        if acks and ready and ready[0].started is None:
            size = acks
        batch = tuple(report for report in ready if (report.started is None) == (ready[0].started is None))[:size]
        for report in batch:
            self._sent[report.key] = self._unsent.pop(report.key)
        return batch

    def settle(self, verdicts: Sequence[Verdict], sent: Sequence[Report] = ()) -> list[Verdict]:
        """Record verdicts. ACKs in `sent` that have none were accepted. Return refusals that are still relevant."""
        refused = []
        for verdict in verdicts:
            report = self._sent.pop((verdict.delivery_id, verdict.epoch), None)
            if report is None:
                continue
            if report.started is None:
                self._settle_ack(verdict.delivery_id, verdict.code)
            if verdict.disposition is Disposition.REFUSED:
                refused.append(verdict)
        for report in sent:
            if self._sent.pop(report.key, None) is not None:
                self._settle_ack(report.proof.delivery_id, None)
        return refused

    def lost(self) -> None:
        """Record that the connection was lost. Unanswered reports will be sent again first, with the same proofs."""
        self.session += 1
        self._carried = len(self._held)
        self._unsent = {**self._sent, **self._unsent}
        self._sent = {}

    def reconnected(self) -> None:
        """Count a connection after the first."""
        self._counts["reconnects"] += 1

    def _settle_ack(self, delivery_id: str, refusal: str | None) -> None:
        held = self._held[delivery_id]
        self._forget(held)
        assert held.stage is Stage.FINISHED, "only finished deliveries have an ACK, and a new lease removes it"
        if refusal is None:
            self._counts["acknowledged"] += 1
            self._finished.pop(delivery_id, None)
            return
        self._counts["refused"] += 1
        if refusal == ErrorCode.STALE_EPOCH:
            self._remember(delivery_id)

    def _withdraw(self, proof: Proof) -> None:
        """Remove the reports about a lease that a newer one has replaced. Later verdicts on it are ignored."""
        self._unsent.pop((proof.delivery_id, proof.epoch), None)
        self._sent.pop((proof.delivery_id, proof.epoch), None)

    def _give_back(self, waiting: Sequence[HeldDelivery]) -> None:
        for held in waiting:
            del self._waiting[held.lease.proof.delivery_id]
            self._forget(held)
            self._counts["released"] += 1
            self._owe(Report(held.lease.proof, started=False))

    def _forget(self, held: HeldDelivery) -> None:
        del self._held[held.lease.proof.delivery_id]
        self._carried -= held.session != self.session

    def _owe(self, report: Report) -> None:
        self._unsent[report.key] = report
        self.is_rewinding |= self.in_order and report.started is not None and report.delay is None

    def _remember(self, delivery_id: str) -> None:
        self._finished[delivery_id] = None
        if len(self._finished) > FINISHED_REMEMBERED:
            self._finished.popitem(last=False)
