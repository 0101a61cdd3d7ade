"""Decide how a delivery changes. No SQL, no clock.

    PENDING ──lease──▶ LEASED ──acknowledge──▶ ACKED
       ▲                  │
       ├──lapse───────────┤  the lease is over and attempts are left
       ├──give back───────┤  released before it was started: the attempt is not spent
       │                  └──expire──▶ EXPIRED ──grant──▶ PENDING
       │                                  └─────discard──▶ DISCARDED, by a person

Each lease has a new, higher epoch. Attempts are counted separately, because a lease that is given back uses up no
attempt. A lease can be renewed while it lasts, but not for ever; see `renew`. After a lease has expired, the newest
epoch still counts until somebody else gets the delivery: it can be acknowledged or given back.

`lease_until` stays in the row after a lease has expired, but is removed when the delivery is given back. This shows the
difference. So a repeated release gets the same answer, and returns the attempt only once. A delivery that was released
as started has lost its attempt. If two releases contradict each other, the first one counts.

A release with a delay leaves the delivery LEASED until it is due, although no consumer has it. So the sweeper makes
it PENDING at the right time. `Spent` and `Phase` show the difference.

When a consumer reconnects, it lists its deliveries. Other deliveries that Orbit sent to it, and that it has not
released, never arrived. They are given back too, so that a broken connection uses up no attempts.

If a consumer disappears, all its deliveries lose an attempt, because nobody knows which of them it had started. So an
event that kills every consumer would also use up the attempts of the events around it. To prevent this, a delivery
counts as **lost** if it has used `SHARED_ATTEMPTS` and its last lease ended without any report. A consumer gets only
one lost delivery at a time. From then on, only the event that is the cause loses attempts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import IntEnum, StrEnum
from heapq import merge
from itertools import accumulate, islice
from types import MappingProxyType
from typing import Final, NamedTuple, TypeVar

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.events.delays import Delay
from orbit.protocol.events.frames import Proof, Released
from orbit.protocol.events.verdicts import Disposition, Verdict
from orbit.protocol.http.tasks import DeliveryState

T = TypeVar("T")

SHARED_ATTEMPTS: Final = 2
"""So many attempts can be lost together with other deliveries. Most consumers that disappear do so only once."""


class Spent(IntEnum):
    """How the consumer released the newest lease."""

    NO = 0
    """It was not released, or given back without a delay."""
    STARTED = 1
    DELAYED = 2
    DELAYED_UNSTARTED = 3


class Phase(IntEnum):
    """What an unfinished delivery waits for: the column `phase`. EXPIRED to TRIED take a place in the window."""

    UNTRIED = 0
    EXPIRED = 1
    LEASED = 2
    TRIED = 3
    """Its lease has ended or was given back, and it has used an attempt."""
    DELAYED = 4
    DUE = 5
    """Its delay is over. If it has a cause, it also returns here when a consumer gives it back."""


class Step(StrEnum):
    """What can happen to a delivery."""

    LEASE = "LEASE"
    LAPSE = "LAPSE"
    EXPIRE = "EXPIRE"
    ACKNOWLEDGE = "ACKNOWLEDGE"
    GIVE_BACK = "GIVE_BACK"
    SPEND = "SPEND"
    DELAY = "DELAY"
    FAIL = "FAIL"
    """A release with a delay that uses up the last attempt."""
    GRANT = "GRANT"
    DISCARD = "DISCARD"


TRANSITIONS: Final[Mapping[tuple[DeliveryState, Step], DeliveryState]] = MappingProxyType(
    {
        (DeliveryState.PENDING, Step.LEASE): DeliveryState.LEASED,
        (DeliveryState.PENDING, Step.ACKNOWLEDGE): DeliveryState.ACKED,
        (DeliveryState.PENDING, Step.GIVE_BACK): DeliveryState.PENDING,
        (DeliveryState.PENDING, Step.SPEND): DeliveryState.PENDING,
        (DeliveryState.PENDING, Step.DELAY): DeliveryState.LEASED,
        (DeliveryState.PENDING, Step.GRANT): DeliveryState.PENDING,
        (DeliveryState.PENDING, Step.DISCARD): DeliveryState.DISCARDED,
        (DeliveryState.LEASED, Step.LAPSE): DeliveryState.PENDING,
        (DeliveryState.LEASED, Step.EXPIRE): DeliveryState.EXPIRED,
        (DeliveryState.LEASED, Step.ACKNOWLEDGE): DeliveryState.ACKED,
        (DeliveryState.LEASED, Step.GIVE_BACK): DeliveryState.PENDING,
        (DeliveryState.LEASED, Step.SPEND): DeliveryState.LEASED,
        (DeliveryState.LEASED, Step.DELAY): DeliveryState.LEASED,
        (DeliveryState.LEASED, Step.FAIL): DeliveryState.EXPIRED,
        (DeliveryState.LEASED, Step.GRANT): DeliveryState.LEASED,
        (DeliveryState.LEASED, Step.DISCARD): DeliveryState.DISCARDED,
        (DeliveryState.EXPIRED, Step.ACKNOWLEDGE): DeliveryState.ACKED,
        (DeliveryState.EXPIRED, Step.GIVE_BACK): DeliveryState.PENDING,
        (DeliveryState.EXPIRED, Step.SPEND): DeliveryState.EXPIRED,
        (DeliveryState.EXPIRED, Step.DELAY): DeliveryState.LEASED,
        (DeliveryState.EXPIRED, Step.FAIL): DeliveryState.EXPIRED,
        (DeliveryState.EXPIRED, Step.GRANT): DeliveryState.PENDING,
        (DeliveryState.EXPIRED, Step.DISCARD): DeliveryState.DISCARDED,
        # The consumer may have been slow, and have stored the event after all.
        (DeliveryState.DISCARDED, Step.ACKNOWLEDGE): DeliveryState.ACKED,
    }
)
"""All changes of a delivery, except those of `decide.recording`."""

OVER: Final = frozenset({DeliveryState.ACKED, DeliveryState.DISCARDED})
"""In these states, nobody gets the delivery again, and more attempts cannot be granted. Only ACKED means that a
consumer has stored the event."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The facts about a delivery from its locked row, and the time of the database (`now`).

    `consumer_id` is the consumer with the newest lease, and `spent` tells how this consumer released it.
    """

    now: datetime
    delivery_no: int
    subscription_id: str
    state: DeliveryState
    attempts: int
    attempt_budget: int
    epoch: int
    consumer_id: str | None = None
    spent: Spent = Spent.NO
    lease_secret_sha256: str | None = field(default=None, repr=False)
    lease_until: datetime | None = None
    acked_at: datetime | None = None
    updated_at: datetime | None = None
    """When the state changed. For a delivery that is leased, this is the beginning of the lease: renewals leave it."""
    cause: str | None = None
    discard_reported: bool = False
    """A consumer has said that a person gave up the event. A later cause takes that back."""

    @property
    def given_back(self) -> bool:
        """Whether the newest lease was released without a delay before it was started."""
        return self.state is DeliveryState.PENDING and self.epoch > 0 and self.lease_until is None

    @property
    def released_as_started(self) -> bool | None:
        """What the consumer said in its release of the newest lease, or None if there was none."""
        if self.given_back or self.spent == Spent.DELAYED_UNSTARTED:
            return False
        return True if self.spent else None


class Delayed(NamedTuple):
    """What a release with a delay writes. `returned` is the number of attempts that the delivery gets back."""

    state: DeliveryState
    spent: Spent
    returned: int
    until: datetime
    cause: str | None
    discard_reported: bool = False


@dataclass(frozen=True, slots=True)
class Decision:
    """The result for a list of proofs: a verdict for each, in order, and the deliveries to change, in lock order."""

    verdicts: tuple[Verdict, ...]
    changed: Mapping[Step | Delayed, tuple[int, ...]]


def claimable(
    tried: Sequence[int], untried: Sequence[int], *, window: int, in_window: int, room: int
) -> tuple[int, ...]:
    """Choose at most `room` pending deliveries to lease, oldest first.

    Both lists of candidates are in ascending order. A delivery that was tried before already has a place in the window.
    Others need a free place. `in_window` counts the occupied places, including those of the tried candidates.
    """
    free = max(0, window - in_window)
    return tuple(islice(merge(tried, islice(untried, free)), max(0, room)))


def fitting(sizes: Iterable[int], frame_bytes: int) -> int:
    """Return how many events of these sizes go into the next frame. The first always does, even if it is too large."""
    envelope, head = 512, 192
    return max(1, sum(total <= frame_bytes - envelope for total in accumulate(size + head for size in sizes)))


def lease_over(attempts: int, attempt_budget: int) -> Step:
    """Decide the next state of a delivery whose lease has expired."""
    return Step.EXPIRE if attempts >= attempt_budget else Step.LAPSE


def acknowledge(proofs: Iterable[Proof], deliveries: Mapping[str, Facts], *, subscription_id: str) -> Decision:
    """Decide about a list of ACKs. `deliveries` has the locked rows that exist."""

    def judge(proof: Proof, facts: Facts) -> tuple[Verdict, Step | None]:
        if facts.state is DeliveryState.ACKED:
            return _acked(proof, facts), None
        if facts.given_back:
            return _refused(proof, ErrorCode.STATE_CONFLICT), None
        return _acked(proof, _after(facts, Step.ACKNOWLEDGE)), Step.ACKNOWLEDGE

    return _rule(((proof, proof) for proof in proofs), deliveries, subscription_id, judge)


def release(releases: Iterable[Released], deliveries: Mapping[str, Facts], *, subscription_id: str) -> Decision:
    """Decide about a list of releases. A delivery that had started or is delayed can still be acknowledged."""

    def judge(released: Released, facts: Facts) -> tuple[Verdict, Step | Delayed | None]:
        said = facts.released_as_started
        if facts.state in OVER or said not in {None, released.started}:
            return _refused(released.proof, ErrorCode.STATE_CONFLICT), None
        verdict = _verdict(released.proof, Disposition.RELEASED)
        if said is not None:
            return verdict, None
        if released.delay is not None:
            return verdict, _delayed(facts, released.delay, started=released.started)
        return verdict, Step.SPEND if released.started else Step.GIVE_BACK

    return _rule(((released.proof, released) for released in releases), deliveries, subscription_id, judge)


def renew(
    proofs: Iterable[Proof], deliveries: Mapping[str, Facts], *, subscription_id: str, lease: timedelta, most: timedelta
) -> tuple[tuple[Verdict, ...], Mapping[datetime, tuple[int, ...]]]:
    """Decide about a list of renewals. Return the verdicts, and the deliveries for each new end of a lease.

    Each renewal lasts for `lease` from now on, but all of them together not longer than `most`. At this limit, the
    verdict repeats the end that the lease already has.
    """
    verdicts: list[Verdict] = []
    ends: dict[datetime, set[int]] = {}
    for proof in proofs:
        facts = deliveries.get(proof.delivery_id)
        code = _flaw(proof, facts, subscription_id)
        if facts is None or code is not None:
            verdicts.append(_refused(proof, code or ErrorCode.NOT_FOUND))
        elif facts.state is not DeliveryState.LEASED or facts.spent:
            verdicts.append(_refused(proof, ErrorCode.STATE_CONFLICT))
        else:
            assert facts.lease_until is not None, "every leased delivery has it"
            assert facts.updated_at is not None, "every row has it"
            end = max(facts.lease_until, min(facts.now + lease, facts.updated_at + most))
            verdicts.append(replace(_verdict(proof, Disposition.RENEWED), lease_until=end, server_time=facts.now))
            if end > facts.lease_until:
                ends.setdefault(end, set()).add(facts.delivery_no)
    return tuple(verdicts), {end: tuple(sorted(numbers)) for end, numbers in ends.items()}


def missed(deliveries: Iterable[Facts], consumer_id: str) -> tuple[int, ...]:
    """Choose the deliveries that never arrived, among those that a reconnected consumer does not have."""
    return tuple(
        facts.delivery_no
        for facts in deliveries
        if facts.consumer_id == consumer_id and not (facts.spent or facts.given_back or facts.state in OVER)
    )


def grant(facts: Facts, attempts: int) -> Facts:
    """Add attempts. An expired delivery can then be delivered again. Raises ApiError if it is over."""
    if facts.state in OVER:
        raise ApiError(ErrorCode.STATE_CONFLICT, f"the delivery is {facts.state} and needs no more attempts")
    return replace(_step(facts, Step.GRANT), attempt_budget=facts.attempt_budget + attempts)


def discard(facts: Facts) -> bool:
    """Return whether a person's decision that nobody needs this delivery changes it. It can be made again.

    Raises ApiError unless it is expired, or has failed and waits for a retry.
    """
    if facts.state in OVER:
        return False
    if facts.state is DeliveryState.EXPIRED or facts.spent >= Spent.DELAYED:
        return True
    if facts.cause is None:
        raise ApiError(
            ErrorCode.STATE_CONFLICT,
            "only an EXPIRED delivery can be discarded, or one that waits for a retry; this one has attempts left",
        )
    if facts.state is DeliveryState.LEASED:
        raise ApiError(ErrorCode.STATE_CONFLICT, "a consumer is trying this delivery again; repeat this in a moment")
    return True


def _delayed(facts: Facts, delay: Delay, *, started: bool) -> Delayed:
    last = started and facts.attempts >= facts.attempt_budget
    return Delayed(
        state=TRANSITIONS[facts.state, Step.FAIL if last else Step.DELAY],
        spent=Spent.DELAYED if started else Spent.DELAYED_UNSTARTED,
        returned=0 if started else 1,
        until=facts.now + timedelta(milliseconds=0 if last else delay.ms),
        cause=delay.cause or facts.cause,
        discard_reported=delay.discarded or (facts.discard_reported and delay.cause is None),
    )


def _step(facts: Facts, step: Step) -> Facts:
    return replace(facts, state=TRANSITIONS[facts.state, step])


def _after(facts: Facts, step: Step | Delayed) -> Facts:
    """Return the facts after a report of the consumer."""
    if isinstance(step, Delayed):
        after = replace(facts, state=step.state, spent=step.spent, lease_until=step.until, cause=step.cause)
        return replace(after, attempts=facts.attempts - step.returned, discard_reported=step.discard_reported)
    after = _step(facts, step)
    match step:
        case Step.ACKNOWLEDGE:
            return replace(after, acked_at=facts.now)
        case Step.GIVE_BACK:
            return replace(after, attempts=facts.attempts - 1, lease_until=None)
        case _:
            return replace(after, spent=Spent.STARTED)


def _rule(
    items: Iterable[tuple[Proof, T]],
    deliveries: Mapping[str, Facts],
    subscription_id: str,
    judge: Callable[[T, Facts], tuple[Verdict, Step | Delayed | None]],
) -> Decision:
    """Decide about the items in order. Each decision includes the effects of earlier items in the list."""
    known = dict(deliveries)
    verdicts: list[Verdict] = []
    changed: dict[Step | Delayed, list[int]] = {}
    for proof, item in items:
        facts = known.get(proof.delivery_id)
        code = _flaw(proof, facts, subscription_id)
        if facts is None or code is not None:
            verdicts.append(_refused(proof, code or ErrorCode.NOT_FOUND))
            continue
        verdict, step = judge(item, facts)
        verdicts.append(verdict)
        if step is not None:
            known[proof.delivery_id] = _after(facts, step)
            changed.setdefault(step, []).append(facts.delivery_no)
    return Decision(tuple(verdicts), {step: tuple(sorted(numbers)) for step, numbers in changed.items()})


def _flaw(proof: Proof, facts: Facts | None, subscription_id: str) -> ErrorCode | None:
    """Return what is wrong with a proof, or None. The secret for a future epoch can never be right."""
    if facts is None or facts.subscription_id != subscription_id:
        return ErrorCode.NOT_FOUND
    if proof.epoch < facts.epoch:
        return ErrorCode.STALE_EPOCH
    digest = facts.lease_secret_sha256
    if proof.epoch > facts.epoch or digest is None or not proof.lease_secret.matches(digest):
        return ErrorCode.INVALID_PROOF
    return None


def _verdict(proof: Proof, disposition: Disposition) -> Verdict:
    return Verdict(delivery_id=proof.delivery_id, epoch=proof.epoch, disposition=disposition)


def _refused(proof: Proof, code: ErrorCode) -> Verdict:
    return replace(_verdict(proof, Disposition.REFUSED), code=code)


def _acked(proof: Proof, facts: Facts) -> Verdict:
    assert facts.acked_at is not None, "every acknowledged delivery has it"
    return Verdict(
        delivery_id=proof.delivery_id, epoch=proof.epoch, disposition=Disposition.ACKED, acked_at=facts.acked_at
    )
