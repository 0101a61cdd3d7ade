"""Deliveries of events: lease them to consumers, renew the leases, and acknowledge or release the deliveries.

Each function is one transaction and is safe to cancel. After any failure, `claim`, `acknowledge` and `release` can be
repeated. If the outcome of a claim stays unknown, each of its deliveries loses at most one attempt. A proof that is
reported again gets the same answer. Database errors are raised unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Raw

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, log_fields
from orbit.protocol.events.frames import Ack, Delivery, Held, Proof, Release, Released, Renew
from orbit.protocol.events.leases import SetAck
from orbit.protocol.events.verdicts import Refusals, Verdict, Verdicts
from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.json.values import Secret
from orbit.protocol.trace import TraceContext
from orbit.runtime.logs import get_logger
from orbit.server.decide import delivery as decide
from orbit.server.decide.claim import ANY_ROOM, RetryRoom, in_order, retries_allowed, within
from orbit.server.decide.delivery import Decision, Delayed, Facts, Phase, Step
from orbit.server.records import deliveries as sql
from orbit.server.records import recording
from orbit.server.records.ledger import INSERT_RECORDED
from orbit.server.services.caller import Caller
from orbit.server.services.events.subscriptions import load_open
from orbit.server.wake import subscription_key, window_key

if TYPE_CHECKING:
    from orbit.mysql.statement import Parameter
    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.platform import Platform

FIND_OUT_S: Final = 1.0
"""How long to ask for the outcome of a claim whose COMMIT got no answer. After that, its leases just end."""

READ_FRAMES: Final = 4
"""A claim reads at most so many frames' worth of events before it knows which of them fit into one."""
QUICK_SETS: Final = 8
"""An acknowledgement of more sets reads its rows, which then needs fewer statements."""

_log = get_logger(__name__)


class _Changed(Exception):
    """A delivery is not leased as expected. Raised in the transaction, so that it is rolled back."""


@dataclass(frozen=True, slots=True)
class OpenedSubscription:
    """A subscription that the caller may consume, and the time of the database."""

    queue_id: str
    now: datetime


class SentDelivery(NamedTuple):
    """What a node remembers about a delivery that it gave to a consumer: its number, and the proof of its lease.

    `number` is None for a delivery that was leased as it was created. `ends` is when its lease has certainly ended, on
    the lease clock.
    """

    number: int | None
    proof: Proof
    ends: float
    size: int = 0


@dataclass(frozen=True, slots=True)
class Claimed:
    """The deliveries of one claim, and the number of each in the database.

    `more` is true if there are probably others. `window_left` is the number of free places in the window. `full`
    is true if no other would have fitted into the frame. `closed` is true if the subscription is. A claim in order
    gets nothing while a delivery `is_leased_elsewhere`.
    """

    deliveries: Sequence[Delivery] = ()
    numbers: Sequence[int] = ()
    more: bool = False
    window_left: int = 0
    full: bool = False
    closed: bool = False
    is_leased_elsewhere: bool = False


async def open_subscription(platform: Platform, caller: Caller, subscription_id: str) -> OpenedSubscription:
    """Check that the caller may consume a subscription, and that it is not closed. Raises ApiError otherwise."""

    async def work(tx: Transaction) -> OpenedSubscription:
        subscription = await load_open(tx, caller, subscription_id)
        ((now,),) = await tx.fetch(sql.CLOCK)
        return OpenedSubscription(subscription.queue_id, now.replace(tzinfo=UTC))

    return await platform.read(work)


async def take_back(platform: Platform, subscription_id: str, consumer_id: str, held: Iterable[Held]) -> int:
    """Take back the deliveries that a reconnected consumer never got; they lose no attempt. Return their number.

    Safe to cancel.
    """
    names = {(lease.delivery_id, lease.epoch) for lease in held}

    async def work(tx: Transaction) -> int:
        given = await tx.fetch(sql.GIVEN, {"subscription_id": subscription_id, "consumer_id": consumer_id})
        missing = {number: epoch for number, delivery_id, epoch in given if (delivery_id, epoch) not in names}
        if not missing:
            return 0
        rows = [facts for _, facts in map(sql.facts_of, await tx.fetch(sql.LOCK, {"delivery_nos": list(missing)}))]
        # Ignore deliveries that were leased again in the meantime.
        numbers = decide.missed((row for row in rows if row.epoch == missing[row.delivery_no]), consumer_id)
        if numbers:
            await tx.execute(sql.GIVE_BACK, {"delivery_nos": list(numbers), "now": rows[0].now})
            platform.wake.after(tx, [subscription_key(subscription_id)])
        return len(numbers)

    return await platform.write(work)


async def claim(
    platform: Platform,
    subscription_id: str,
    consumer_id: str,
    room: int,
    leasing: Callable[[Sequence[Delivery]], None] = lambda _: None,
    *,
    retry_room: RetryRoom = ANY_ROOM,
    follows: Collection[Secret] | None = None,
) -> Claimed:
    """Lease the oldest available deliveries as one set: at most `room`, `Limits.delivery_batch`, and one frame.

    There are none if all are taken, if the window is full, or if the subscription is paused. There is at most one lost
    delivery, and none if the consumer still has one (see `decide.delivery`). Due retries come last, as far as
    `retry_room` and the window allow (see `decide.claim`).

    A claim in order names the secrets of the sets that it `follows`. It gets nothing while any other set is leased.

    `leasing` is called with the deliveries before the COMMIT. After a cancellation, they may be leased.
    """
    limits = platform.limits
    limit = min(room, limits.delivery_batch)
    if limit < 1:
        return Claimed()

    claimed = Claimed()

    async def work(tx: Transaction) -> Claimed:
        nonlocal claimed
        claimed = Claimed()
        locked, *elsewhere, claimable = await tx.together(
            (sql.LOCK_SUBSCRIPTION, {"subscription_id": subscription_id}),
            *([] if follows is None else [_leased_elsewhere(subscription_id, follows)]),
            (
                sql.CLAIMABLE if follows is None else sql.CLAIMABLE_IN_ORDER,
                {"subscription_id": subscription_id, "room": limit},
            ),
        )
        if not locked.rows:
            return claimed
        enabled, window, is_open = locked.rows[0]
        if not (enabled and is_open):
            return Claimed(closed=not is_open)
        if any(answer.rows for answer in elsewhere):
            return Claimed(more=True, is_leased_elsewhere=True)
        # The UNION converts the numbers to decimals.
        found = {kind: [int(number) for row_kind, number in claimable.rows if row_kind == kind] for kind in sql.KINDS}
        tried, untried, lost = found[sql.TRIED], found[sql.UNTRIED], found[sql.LOST][:1]
        if lost and await tx.fetch(sql.HOLDS_LOST, {"subscription_id": subscription_id, "consumer_id": consumer_id}):
            lost = []
        tried = sorted([*tried, *lost])
        places = {Phase(int(phase)): int(count) for phase, count in claimable.rows if phase not in sql.KINDS}
        in_window = sum(places.values())
        if follows is None:
            others = decide.claimable(tried, untried, window=window, in_window=in_window, room=limit)
        else:
            held_back = min(found[sql.LOST][len(lost) :], default=None)
            others = in_order(tried, untried, before=held_back, free=window - in_window, room=limit)
        retries: list[int] = []
        more_retries = bool(found[sql.DUE])
        # No retry is sent while a lost delivery is held back. HOLDS_LOST cannot tell a retry in a late attempt from a
        # lost delivery, so a consumer that always had such a retry would never get the lost one.
        if more_retries and lost == found[sql.LOST]:
            entering = len(set(others).intersection(untried))
            most = retries_allowed(retry_room, places, window=window, others=len(others), entering=entering)
            if most := min(most, limit - len(others)):
                rows = await tx.fetch(sql.RETRIES, {"subscription_id": subscription_id, "room": most})
                retries = [number for _, number in rows]
                more_retries = len(retries) == most
        leased = await _lease(tx, consumer_id, others, retries, limits, room=retry_room) if others or retries else {}
        numbers = tuple(leased)
        candidates = len(found[sql.TRIED]) + len(found[sql.LOST]) + len(untried) + len(retries)
        claimed = Claimed(
            list(leased.values()),
            numbers,
            # The query finds only the first of the lost ones.
            more=len(numbers) == limit or len(numbers) < candidates or bool(lost) or more_retries,
            window_left=max(0, window - in_window - len(set(numbers).difference(tried))),
            full=len(numbers) < len(others) + len(retries),
        )
        leasing(claimed.deliveries)
        return claimed

    try:
        return await platform.write(work)
    except CommitUnconfirmed:
        if not claimed.numbers:
            raise
    given = await confirmed(platform, claimed.deliveries)
    return replace(claimed, deliveries=given) if given else Claimed(more=True)


async def is_leased_elsewhere(platform: Platform, subscription_id: str, follows: Collection[Secret]) -> bool:
    """Return whether a claim in order would get nothing for that reason. Unlike the claim, this locks nothing."""
    return bool(await platform.read(lambda tx: tx.fetch(*_leased_elsewhere(subscription_id, follows))))


def _leased_elsewhere(subscription_id: str, secrets: Collection[Secret]) -> BoundStatement:
    digests = [secret.digest() for secret in secrets] or [""]  # an IN list must not be empty
    return sql.LEASED_ELSEWHERE, {"subscription_id": subscription_id, "digests": digests}


async def confirmed(platform: Platform, leased: Sequence[Delivery]) -> list[Delivery]:
    """Return the deliveries of a transaction whose COMMIT got no answer, or none if it was not committed.

    Locking them waits for this COMMIT if it is still in progress. Raises NotCommitted and CommitUnconfirmed.
    """
    proofs = [delivery.proof for delivery in leased]
    rows = await platform.pool.run(lambda tx: _lock(tx, proofs, unsent=True), budget_s=FIND_OUT_S)
    if not all(_leased_with(proof, rows.get(proof.delivery_id)) for proof in proofs):
        return []
    # The consumer calculates the rest of the lease from the time of the database.
    return [replace(delivery, server_time=rows[delivery.proof.delivery_id].now) for delivery in leased]


async def release_unsent(platform: Platform, subscription_id: str, proofs: Sequence[Proof]) -> None:
    """Release what may be leased and was not sent, so that a consumer gets it at once. Only logs database errors."""
    unsent = [Released(proof=proof, started=False) for proof in proofs]
    try:
        await _settle(platform, subscription_id, proofs, partial(decide.release, unsent), unsent=True)
    except DatabaseError as error:
        _log.warning("unsent deliveries stay leased", **log_fields(error))


async def _lock(tx: Transaction, proofs: Sequence[Proof], *, unsent: bool = False) -> dict[str, Facts]:
    """Lock deliveries and read them. If they are `unsent`, the COMMIT that creates them can still be in progress."""
    names = sorted({proof.delivery_id for proof in proofs})
    numbers = dict(await tx.fetch(sql.FIND, {"delivery_ids": names}))
    if unsent and len(numbers) < len(names):
        numbers = dict(await tx.fetch(sql.LOCK_NEW, {"delivery_ids": names}))
    rows = await tx.fetch(sql.LOCK, {"delivery_nos": sorted(numbers.values())}) if numbers else []
    return dict(map(sql.facts_of, rows))


def _leased_with(proof: Proof, facts: Facts | None) -> bool:
    if facts is None or facts.state is not DeliveryState.LEASED:
        return False
    if facts.lease_until is None or facts.lease_secret_sha256 is None:
        return False
    return proof.lease_secret.matches(facts.lease_secret_sha256) and facts.now < facts.lease_until


async def _lease(
    tx: Transaction, consumer_id: str, others: Sequence[int], retries: Sequence[int], limits: Limits, *, room: RetryRoom
) -> dict[int, Delivery]:
    """Lease as many of these locked deliveries as fit into a frame. Retries come last, and must also fit the room."""
    numbers = {number: place for place, number in enumerate([*others, *retries])}
    largest = READ_FRAMES * limits.frame_bytes // len(numbers)
    read, clock = await tx.together(
        (sql.CONTENTS, {"delivery_nos": list(numbers), "largest": largest}), (sql.CLOCK, {})
    )
    rows = sorted(read.rows, key=lambda row: numbers[row[0]])
    if retries:
        del rows[within(room, [size for *_, size, _ in rows], len(others)) :]
    del rows[decide.fitting((size + 2 * len(trace or "") for *_, trace, size, _ in rows), limits.frame_bytes) :]
    chosen: dict[str, Parameter] = {"delivery_nos": [row[0] for row in rows]}
    if any(row[-1] is None for row in rows):
        rows = await tx.fetch(sql.CONTENTS, {**chosen, "largest": max(row[-2] for row in rows)})
        rows = sorted(rows, key=lambda row: numbers[row[0]])
    secret, now = Secret.new(), clock.rows[0][0].replace(tzinfo=UTC)
    end = now + timedelta(seconds=limits.delivery_lease_s)
    await tx.execute(
        sql.LEASE, {**chosen, "the_consumer_id": consumer_id, "digest": secret.digest(), "now": now, "end": end}
    )
    return {
        number: Delivery(
            proof=Proof(delivery_id=delivery_id, epoch=epoch + 1, lease_secret=secret),
            attempt=attempts + 1,
            attempt_budget=budget,
            lease_until=end,
            server_time=now,
            event=Raw(event.encode()),
            trace=TraceContext.of_text(trace),
            given_back=bool(given_back),
            delayed=numbers[number] >= len(others),
        )
        for number, delivery_id, epoch, attempts, budget, given_back, trace, _, event in rows
    }


async def acknowledge(platform: Platform, subscription_id: str, ack: Ack | SetAck) -> Verdicts:
    """Acknowledge deliveries. Return one verdict for each proof, in order."""
    return await _settle(platform, subscription_id, ack.deliveries, partial(decide.acknowledge, ack.deliveries))


async def acknowledge_sets(
    platform: Platform, subscription_id: str, ack: SetAck, given: Mapping[tuple[str, int], SentDelivery]
) -> Refusals:
    """Acknowledge deliveries, and return the refusals.

    `given` has deliveries of this subscription that this node has leased, by id and epoch. If it has all of them, and
    their leases are still the newest, this needs one statement for each set and no decision.
    """
    sets: dict[Secret, list[int]] = {}
    for proof in ack.deliveries:
        known = given.get((proof.delivery_id, proof.epoch))
        if known is not None and known.number is not None and known.proof == proof:
            sets.setdefault(proof.lease_secret, []).append(known.number)

    async def work(tx: Transaction) -> None:
        for secret, numbers in sets.items():
            done = await tx.execute(sql.ACKNOWLEDGE_LEASED, {"delivery_nos": numbers, "digest": secret.digest()})
            if done.rowcount != len(numbers):
                raise _Changed
        platform.wake.after(tx, [window_key(subscription_id)])

    if len(sets) <= QUICK_SETS and sum(map(len, sets.values())) == len(ack.deliveries):
        with suppress(_Changed):
            await platform.write(work)
            return Refusals()
    verdicts = (await acknowledge(platform, subscription_id, ack)).verdicts
    return Refusals(tuple(verdict for verdict in verdicts if verdict.code is not None))


async def release(platform: Platform, subscription_id: str, release: Release) -> Verdicts:
    """Release deliveries that the consumer does not finish. Return one verdict for each proof, in order.

    With `started` false, the delivery is PENDING at once and loses no attempt. With `started` true, the attempt is used
    up, and the delivery is available again when its lease ends. The connection then only frees the consumer's place.
    With a delay, it is available when that is over, and has no place in the window meanwhile. If two releases
    contradict each other, the first one counts.
    """
    proofs = [released.proof for released in release.deliveries]
    releases = [_with_cause_to_store(released) for released in release.deliveries]
    return await _settle(platform, subscription_id, proofs, partial(decide.release, releases))


def _with_cause_to_store(released: Released) -> Released:
    if (delay := released.delay) is None:
        return released
    return replace(released, delay=replace(delay, cause=sql.cause_to_store(delay.cause, discarded=delay.discarded)))


async def renew(platform: Platform, subscription_id: str, renewal: Renew) -> Verdicts:
    """Extend leases that have not ended. Return one verdict for each proof, in order."""
    limits = platform.limits

    async def work(tx: Transaction) -> tuple[Verdict, ...]:
        verdicts, ends = decide.renew(
            renewal.deliveries,
            await _lock(tx, renewal.deliveries),
            subscription_id=subscription_id,
            lease=timedelta(seconds=limits.delivery_lease_s),
            most=timedelta(seconds=limits.delivery_renewable_s),
        )
        for end, chosen in ends.items():
            await tx.execute(sql.RENEW, {"delivery_nos": list(chosen), "end": end.replace(tzinfo=None)})
        return verdicts

    return Verdicts(verdicts=await platform.write(work))


async def _settle(
    platform: Platform,
    subscription_id: str,
    proofs: Sequence[Proof],
    judge: Callable[..., Decision],
    *,
    unsent: bool = False,
) -> Verdicts:
    """Lock the deliveries, decide about all proofs, and write the changes."""

    async def work(tx: Transaction) -> Verdicts:
        deliveries = await _lock(tx, proofs, unsent=unsent)
        ruling = judge(deliveries, subscription_id=subscription_id)
        if ruling.changed:
            now = next(iter(deliveries.values())).now
            # Together, because each delivery of a release can have another delay.
            await tx.together(*(_change(step, chosen, now) for step, chosen in ruling.changed.items()))
            await _renumber_discarded(tx, deliveries.values(), ruling.changed.get(Step.ACKNOWLEDGE, ()))
            # There is an available delivery, or a free place in the window, for any consumer of the subscription.
            available = Step.GIVE_BACK in ruling.changed or Step.SPEND in ruling.changed
            platform.wake.after(tx, [(subscription_key if available else window_key)(subscription_id)])
        return Verdicts(verdicts=ruling.verdicts)

    return await platform.write(work)


async def _renumber_discarded(tx: Transaction, before: Iterable[Facts], acknowledged: Sequence[int]) -> None:
    """Let checkpoints see the deliveries that a slow consumer has acknowledged after their discard."""
    discarded = {facts.delivery_no for facts in before if facts.state is DeliveryState.DISCARDED}
    if rows := await recording.take_out(tx, sorted(discarded.intersection(acknowledged))):
        await tx.execute(INSERT_RECORDED.of([row | {"created_at": row["acked_at"]} for row in rows]))


def _change(step: Step | Delayed, numbers: Sequence[int], now: datetime) -> BoundStatement:
    chosen: dict[str, Parameter] = {"delivery_nos": list(numbers), "now": now}
    if isinstance(step, Delayed):
        return sql.DELAY, {**chosen, **step._asdict(), "state": step.state.value, "spent": step.spent.value}
    return sql.CHANGES[step], chosen
