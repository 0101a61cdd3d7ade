"""A model of Orbit's leases and attempts, which also checks how each delivery ends."""

from collections import Counter, deque
from dataclasses import dataclass, replace

from orbit.sdk import Delivery, RetryLater, Unavailable
from orbit.server.decide.claim import retry_room
from receiver.core.inbox.cause import read_cause
from receiver.core.inbox.outcome import Outcome
from tests.support.simulation.clock import later, now
from tests.support.simulation.scenario import Trouble
from tests.support.wire.events import an_event

LEASE_S = 30
RENEW_AFTER_S = 10
SAFETY_MARGIN_S = 0.25
ATTEMPTS = 10

_EVENT = an_event(1)
_DATABASE_OUTCOMES = {Outcome.UNAVAILABLE, Outcome.UNCONFIRMED}


def event_of(result):
    return replace(
        _EVENT,
        event_id=result.event_id,
        task_id=str(result.task),
        task_version=result.version,
        state=result.state,
        handler=result.function and result.function.name,
    )


@dataclass
class Lease:
    delivery: Delivery
    began_at: float
    holder: object
    is_released: bool = False
    is_excused: bool = False
    """Whether a fault has happened that may cost even a good result this attempt."""


class Subscription:
    def __init__(self, history, database):
        self._history, self._database = history, database
        self.receivers = []
        self.undecided = dict(history.results)
        """Results that were neither acknowledged, nor refused for a flaw of their own."""
        self._ready = deque()
        self._due = deque()
        """The retries: results whose delay is over."""
        self._numbers = {}
        self._given_back = set()
        self._leases = {}
        self._epochs = Counter()
        self._attempts_used = Counter()
        self._is_delivering = False

    def offer(self, *event_ids):
        for event_id in event_ids:
            if event_id not in self._numbers:
                self._numbers[event_id] = len(self._numbers)
                self._history.note_arrival(self._history.results[event_id])
        self._ready += event_ids
        self.wake()

    def wake(self):
        if (self._ready or self._due) and not self._is_delivering:
            self._is_delivering = True
            later(self._history.scenario.delivery_s, self._deliver)

    def _make_due(self, event_id):
        self._due.append(event_id)
        self.wake()

    def _deliver(self):
        self._is_delivering = False
        if self._history.scenario.in_order:
            self._ready, self._due = (deque(sorted(ids, key=self._numbers.get)) for ids in (self._ready, self._due))
        for receiver in self._history.random.sample(self.receivers, len(self.receivers)):
            if self._must_stand_by(receiver):
                continue
            leases = self._lease_first(self._ready, receiver.capacity - receiver.held, receiver)
            room = retry_room(receiver.capacity, 0, [0] * (receiver.held + len(leases)))
            if leases := leases + self._lease_first(self._due, room.deliveries, receiver):
                receiver.take(leases)
                self.wake()  # their arrival can change its capacity

    def _must_stand_by(self, receiver):
        is_elsewhere = (lease.holder is not receiver or lease.is_released for lease in self._leases.values())
        return self._history.scenario.in_order and any(is_elsewhere)

    def _lease_first(self, event_ids, count, receiver):
        delayed = event_ids is self._due
        return [self._lease(event_ids.popleft(), receiver, delayed) for _ in range(min(count, len(event_ids)))]

    def _lease(self, event_id, receiver, delayed):
        self._epochs[event_id] += 1
        delivery = Delivery(
            delivery_id=event_id,
            event=event_of(self._history.results[event_id]),
            attempt=self._attempts_used[event_id] + 1,
            attempt_budget=ATTEMPTS,
            deadline=now() + LEASE_S - SAFETY_MARGIN_S,
            epoch=self._epochs[event_id],
            given_back=event_id in self._given_back,
            delayed=delayed,
        )
        self._given_back.discard(event_id)
        if self._can_discard(delivery) and self._history.strikes(Trouble.DISCARD, event_id):
            self._history.discarded.add(event_id)
        lease = self._leases[event_id] = Lease(delivery, now(), receiver)
        later(RENEW_AFTER_S, self._renew_or_let_end, lease)
        if delivery.epoch <= 2 and self._history.strikes(Trouble.DUPLICATE, event_id):
            later(self._history.random.choice([0, 0.05, 1]), lambda: self._requeue(lease, uses_attempt=False))
        return lease

    def _renew_or_let_end(self, lease):
        if self._leases.get(lease.delivery.delivery_id) is not lease:
            return
        if lease.holder.renew(lease, now() + LEASE_S - SAFETY_MARGIN_S):
            later(RENEW_AFTER_S, self._renew_or_let_end, lease)
        else:
            later(LEASE_S - RENEW_AFTER_S, self._requeue, lease)

    def _can_discard(self, delivery):
        """A discard may come too late for a try that is under way. Without a function, it protects no rows."""
        key = "inbox", delivery.delivery_id
        is_under_way = key in self._database.owners or any(
            receiver.holds(delivery.event) for receiver in self.receivers
        )
        return delivery.event.handler and not is_under_way and key not in self._database.rows

    def acknowledge(self, lease):
        history, event_id = self._history, lease.delivery.delivery_id
        history.check(("inbox", event_id) in self._database.rows, "acknowledged before its commit", event_id)
        if history.strikes(Trouble.ACKNOWLEDGEMENT_LOST, event_id):
            lease.is_excused = True
        elif self._leases.get(event_id) is lease:
            del self._leases[event_id]
            history.acknowledged_at[event_id] = now()
            self._decide(event_id)
            self.wake()

    def release(self, lease, error):
        """Follow the SDK: with an attempt used and no delay, the delivery comes again when its lease ends."""
        event_id, history, database = lease.delivery.delivery_id, self._history, self._database
        uses_attempt = error.started if isinstance(error, RetryLater | Unavailable) else True
        # In an outage, only deliveries that have begun may lose an attempt.
        lease.is_excused |= min(database.failed_at, database.tried_at.get(event_id, -1)) >= lease.began_at
        lease.is_released = True
        if isinstance(error, RetryLater):
            if error.delay_s:
                history.note_step_aside(event_id)
            is_refused = error.cause is not None and read_cause(error.cause).outcome not in _DATABASE_OUTCOMES
            history.check(not (is_refused and history.is_good(event_id)), "good result blamed", event_id, error.cause)
            self._requeue(lease, uses_attempt=uses_attempt, delay_s=error.delay_s)
            if is_refused:
                self._decide(event_id)
            elif uses_attempt:  # the early retries, which would end this wait, are not modelled
                history.calm_at = max(history.calm_at, now() + error.delay_s)
        elif not uses_attempt:
            self._requeue(lease, uses_attempt=False)

    def expire_leases(self):
        for lease in list(self._leases.values()):
            lease.is_excused = True
            self._requeue(lease)

    def _requeue(self, lease, *, uses_attempt=True, delay_s=0):
        history, event_id = self._history, lease.delivery.delivery_id
        if self._leases.get(event_id) is not lease:
            return
        del self._leases[event_id]
        history.note("orbit requeues", event_id, "in", delay_s, *["and takes an attempt"] * uses_attempt)
        self._attempts_used[event_id] += uses_attempt
        has_expired = self._attempts_used[event_id] == ATTEMPTS
        if uses_attempt and history.is_good(event_id):
            history.attempts_lost[event_id] += 1
            history.check(lease.is_excused, "attempt lost without a fault", event_id)
            history.check(not has_expired, "good result expired", event_id)
        if has_expired:
            history.awaited.pop(event_id, None)
            self._decide(event_id)
        elif delay_s:
            later(delay_s, self._make_due, event_id)
        else:
            if not uses_attempt:
                self._given_back.add(event_id)
            self._ready.append(event_id)
        later(0, self.wake)

    def _decide(self, event_id):
        self.undecided.pop(event_id, None)
        if not self.undecided:
            self._history.over.set()
