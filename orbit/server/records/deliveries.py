"""The SQL for deliveries, compiled once.

The order of locks is: the subscription's row, then rows of `deliveries` by `delivery_no`. The sweeper skips locked
deliveries, and so does a claim unless it must keep their order. Claims of the same subscription wait for the lock of
its row, also on different nodes, so that its window is never exceeded.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import cache
from types import MappingProxyType
from typing import Any, Final

from sqlalchemy import (
    ColumnClause,
    Select,
    and_,
    bindparam,
    func,
    literal_column,
    not_,
    null,
    or_,
    select,
    text,
    union_all,
    update,
)

from orbit.mysql.statement import Statement, compile_statement
from orbit.protocol.http.tasks import DeliveryState
from orbit.server.decide.delivery import SHARED_ATTEMPTS, TRANSITIONS, Facts, Phase, Spent, Step
from orbit.server.records.columns import refresh_derived
from orbit.server.records.subscriptions import IS_OPEN
from orbit.server.records.tables import deliveries, events, subscriptions

_D: Final = deliveries.c
NOW: Final[ColumnClause[Any]] = literal_column("UTC_TIMESTAMP(6)")
"""The database's time at the start of the statement."""


def is_held(d: str) -> str:
    """Return the condition that the delivery `d` was held for a replay, and not sent since."""
    return f"({d}.state IN ('LEASED', 'PENDING') AND {d}.held_epoch <=> {d}.epoch)"


def is_missed(d: str) -> str:
    """Return the condition that a closing has discarded the delivery `d`, and no person."""
    return f"({d}.state = 'DISCARDED' AND {d}.missed_at IS NOT NULL)"


def cause_to_store(cause: str | None, *, discarded: bool) -> str | None:
    """Return the cause for a consumer's report. Nodes of 0.14.0 recognise a reported discard only by its cause."""
    return "discarded" if discarded else cause


def _fact(condition: Callable[[str], str]) -> Any:
    return literal_column(condition(deliveries.name)).label(condition.__name__)


def _chosen() -> Any:
    return _D.delivery_no.in_(bindparam("delivery_nos", expanding=True))


def _state(state: DeliveryState) -> Any:
    return literal_column(f"'{state.value}'")


# These queries read a few rows in the order of an index. If most rows belong to one subscription, MySQL would otherwise
# use the primary key, and read many rows of other subscriptions.
_BY_CLAIM: Final = "FORCE INDEX (ix_deliveries_claim)"
_BY_PHASE: Final = "FORCE INDEX (ix_deliveries_phase)"
_IN_WINDOW: Final = _D.phase.between(literal_column(str(Phase.EXPIRED)), literal_column(str(Phase.TRIED)))


def _phase(phase: Phase) -> Any:
    return _D.phase == literal_column(str(phase))


def _of_subscription(phases: Any, *columns: Any) -> Select[Any]:
    return (
        select(*columns)
        .select_from(deliveries)
        .with_hint(deliveries, _BY_PHASE, "mysql")
        .where(_D.subscription_id == bindparam("subscription_id"), phases)
    )


# Claiming.
LOCK_SUBSCRIPTION: Final = compile_statement(
    select(subscriptions.c.enabled, subscriptions.c.window_size, IS_OPEN)
    .where(subscriptions.c.subscription_id == bindparam("subscription_id"))
    .with_for_update()
)
"""The first statement of a claim. It waits for earlier claims of the subscription, so the next statements see their
changes."""

LOCK_FREE_SUBSCRIPTION: Final = compile_statement(
    select(subscriptions.c.enabled, subscriptions.c.window_size, IS_OPEN)
    .where(subscriptions.c.subscription_id == bindparam("subscription_id"))
    .with_for_update(skip_locked=True)
)
"""The same, but without waiting. It finds nothing if another transaction has the lock."""

COUNT_WINDOW: Final = compile_statement(_of_subscription(_IN_WINDOW, func.count()))

TRIED: Final = "tried"
LOST: Final = "lost"
UNTRIED: Final = "untried"
DUE: Final = "due"
KINDS: Final = (TRIED, LOST, UNTRIED, DUE)

# See decide.delivery about lost deliveries. The last attempt of a small budget is not shared either.
_SHARED: Final = func.least(literal_column(str(SHARED_ATTEMPTS)), _D.attempt_budget - literal_column("1"))
_UNREPORTED: Final = _D.spent == literal_column("0")
# `lease_until` is NULL after a delivery was given back.
_LOST: Final = and_(_D.lease_until.is_not(null()), _UNREPORTED, _D.attempts >= _SHARED)


def _candidates(kind: str, phase: Phase, *conditions: Any, skip_locked: bool = True) -> Select[Any]:
    return (
        _of_subscription(_phase(phase), literal_column(f"'{kind}'").label("kind"), _D.delivery_no)
        .where(*conditions)
        .order_by(_D.delivery_no)
        .limit(bindparam("room"))
        .with_for_update(skip_locked=skip_locked)
    )


_ONE_DUE: Final = _of_subscription(_phase(Phase.DUE), literal_column(f"'{DUE}'"), _D.delivery_no).limit(
    literal_column("1")
)
_PLACES: Final = _of_subscription(_IN_WINDOW, _D.phase, func.count()).group_by(_D.phase)

CLAIMABLE: Final = compile_statement(
    union_all(
        _candidates(TRIED, Phase.TRIED, not_(_LOST)),
        # The one with the fewest attempts, so that a receiver that is killed again and again spends all budgets evenly.
        _candidates(LOST, Phase.TRIED, _LOST)
        .order_by(None)
        .order_by(_D.attempts, _D.delivery_no)
        .limit(literal_column("1")),
        _candidates(UNTRIED, Phase.UNTRIED),
        _ONE_DUE,
        _PLACES,
    )
)
"""Rows (kind, number): the oldest pending deliveries of each kind, locked; one due retry, not locked, if there is any;
and (phase, count) for the occupied places of the window. The first two parts read at most as many rows as the window
has places. The counts include locked rows. Only claims can increase their sum."""

CLAIMABLE_IN_ORDER: Final = compile_statement(
    union_all(
        _candidates(TRIED, Phase.TRIED, not_(_LOST), skip_locked=False),
        _candidates(LOST, Phase.TRIED, _LOST, skip_locked=False).limit(literal_column("2")),
        _candidates(UNTRIED, Phase.UNTRIED, skip_locked=False),
        _ONE_DUE,
        _PLACES,
    )
)
"""The same with the two oldest lost ones. It skips nothing, so it also waits for a delivery that is being created."""

LEASED_ELSEWHERE: Final = compile_statement(
    _of_subscription(_phase(Phase.LEASED), _D.delivery_no)
    .where(or_(not_(_UNREPORTED), _D.lease_secret_sha256.not_in(bindparam("digests", expanding=True))))
    .limit(literal_column("1"))
)
"""Whether a delivery is leased with another secret than these, or waits for the end of its lease after a release.

It reads at most the leased part of the window.
"""

RETRIES: Final = compile_statement(_candidates(DUE, Phase.DUE))
"""Lock the oldest due retries. It is a statement of its own, because most claims find none or have no room for them."""

HOLDS_LOST: Final = compile_statement(
    _of_subscription(_phase(Phase.LEASED), _D.delivery_no)
    .where(_D.consumer_id == bindparam("consumer_id"), _UNREPORTED, _D.attempts > _SHARED)
    .limit(literal_column("1"))
)
"""Whether a consumer has a delivery that may have been lost before. It reads at most the leased part of the window."""

LEASE: Final = compile_statement(
    update(deliveries)
    .where(_chosen())
    .values(
        {
            _D.state: _state(TRANSITIONS[DeliveryState.PENDING, Step.LEASE]),
            _D.attempts: _D.attempts + literal_column("1"),
            _D.epoch: _D.epoch + literal_column("1"),
            _D.lease_secret_sha256: bindparam("digest"),
            _D.consumer_id: bindparam("the_consumer_id"),
            _D.spent: literal_column("0"),
            _D.lease_until: bindparam("end"),
            _D.updated_at: bindparam("now"),
        }
    )
)

_SIZE: Final = func.length(events.c.event)
CONTENTS: Final = compile_statement(
    select(
        _D.delivery_no,
        _D.delivery_id,
        _D.epoch,
        _D.attempts,
        _D.attempt_budget,
        and_(_D.epoch > literal_column("0"), _D.lease_until.is_(null()), _D.cause.is_(null())),  # it was given back
        events.c.trace_context,
        _SIZE,
        func.if_(bindparam("largest") >= _SIZE, events.c.event, null()),
    )
    .join_from(deliveries, events, _D.event_id == events.c.event_id)
    .where(_chosen())
)
"""What a lease sends. Events of more than `largest` bytes are NULL, so that the answer has a bound."""

# Proofs, sweeping, grants.
FIND: Final = compile_statement(
    select(_D.delivery_id, _D.delivery_no).where(_D.delivery_id.in_(bindparam("delivery_ids", expanding=True)))
)
"""Find the numbers of public ids, without a lock. `uq_deliveries_id` has both."""

LOCK_NEW: Final = compile_statement(
    select(_D.delivery_id, _D.delivery_no)
    .with_hint(deliveries, "FORCE INDEX (uq_deliveries_id)", "mysql")
    .where(_D.delivery_id.in_(bindparam("delivery_ids", expanding=True)))
    .with_for_update()
)
"""The same for deliveries that may just be created. This waits for the transaction that creates them.

OceanBase does not wait. Such a delivery is then not sent until its lease has ended.
"""

_FACTS: Final = (
    NOW,
    _D.delivery_id,
    _D.delivery_no,
    _D.subscription_id,
    _D.state,
    _D.attempts,
    _D.attempt_budget,
    _D.epoch,
    _D.consumer_id,
    _D.spent,
    _D.lease_secret_sha256,
    _D.lease_until,
    _D.acked_at,
    _D.updated_at,
    _D.cause,
    _D.discard_reported,
)
LOCK: Final = compile_statement(select(*_FACTS).where(_chosen()).order_by(_D.delivery_no).with_for_update())
"""Lock rows by number, for `facts_of`."""

ACKNOWLEDGE: Final = compile_statement(
    update(deliveries)
    .where(_chosen())
    .values(
        {
            _D.state: _state(DeliveryState.ACKED),
            _D.acked_at: bindparam("now"),
            _D.updated_at: bindparam("now"),
        }
    )
)
DISCARD: Final = compile_statement(
    update(deliveries)
    .where(_chosen())
    .values({_D.state: _state(DeliveryState.DISCARDED), _D.discarded_at: NOW, _D.missed_at: null(), _D.updated_at: NOW})
)
"""For a person."""
MISS: Final = compile_statement(
    update(deliveries)
    .where(_chosen())
    .values({_D.state: _state(DeliveryState.DISCARDED), _D.missed_at: NOW, _D.updated_at: NOW})
)
"""For a closing."""
MISSED_AMONG: Final = Statement(
    f"SELECT delivery_no FROM {deliveries} AS d FORCE INDEX (PRIMARY) WHERE delivery_no IN (%s) AND {is_missed('d')}",
    ("delivery_nos",),
)
"""Run it after `LOCK`. A subquery of that statement would not see the transaction for which it has waited."""
ACKNOWLEDGE_LEASED: Final = compile_statement(
    update(deliveries)
    .where(
        _chosen(),
        _D.state == _state(DeliveryState.LEASED),
        # A number is not enough. After a failover or a restore that has lost the last changes, MySQL uses it again.
        _D.lease_secret_sha256 == bindparam("digest"),
    )
    .values({_D.state: _state(DeliveryState.ACKED), _D.acked_at: NOW, _D.updated_at: NOW})
)
"""The same without reading the rows first, if they are still leased with this secret. Compare the row count."""

GIVE_BACK: Final = compile_statement(
    update(deliveries)
    .where(_chosen())
    .values(
        {
            _D.state: _state(DeliveryState.PENDING),
            _D.attempts: _D.attempts - literal_column("1"),
            _D.lease_until: null(),
            _D.updated_at: bindparam("now"),
        }
    )
)
SPEND: Final = compile_statement(
    update(deliveries).where(_chosen()).values({_D.spent: literal_column("1"), _D.updated_at: bindparam("now")})
)
CHANGES: Final[Mapping[Step, Statement]] = MappingProxyType(
    {Step.ACKNOWLEDGE: ACKNOWLEDGE, Step.GIVE_BACK: GIVE_BACK, Step.SPEND: SPEND}
)
"""The UPDATE for each step that a consumer's report causes."""

DELAY: Final = Statement(
    f"UPDATE {deliveries} SET state = %s, spent = %s, attempts = attempts - %s, lease_until = %s, cause = %s,"
    f" discard_reported = %s, updated_at = %s{refresh_derived(deliveries)} WHERE delivery_no IN (%s)",
    ("state", "spent", "returned", "until", "cause", "discard_reported", "now", "delivery_nos"),
)
"""Write a `Delayed`."""

RENEW: Final = compile_statement(update(deliveries).where(_chosen()).values({_D.lease_until: bindparam("end")}))
"""Without `updated_at`, which must stay the beginning of the lease."""

GIVEN: Final = compile_statement(
    _of_subscription(_IN_WINDOW, _D.delivery_no, _D.delivery_id, _D.epoch).where(
        _D.consumer_id == bindparam("consumer_id")
    )
)
"""Read the deliveries in the window whose newest lease belongs to a consumer, without locks."""

LEASE_OVER: Final = compile_statement(
    select(_D.delivery_no, _D.subscription_id, _D.attempts, _D.attempt_budget)
    .where(_D.state == _state(DeliveryState.LEASED), _D.lease_until <= NOW)
    .with_hint(deliveries, "FORCE INDEX (ix_deliveries_lease)", "mysql")
    .order_by(_D.lease_until)
    .limit(bindparam("batch"))
    .with_for_update(skip_locked=True)
)
"""Lock deliveries whose lease has expired, the oldest first. It reads `ix_deliveries_lease` in order."""


@cache
def end_lease(step: Step) -> Statement:
    """Return the UPDATE for expired leases (LAPSE or EXPIRE). The secret stays, so that a late ACK counts."""
    return compile_statement(
        update(deliveries)
        .where(_chosen())
        .values({_D.state: _state(TRANSITIONS[DeliveryState.LEASED, step]), _D.updated_at: NOW})
    )


GRANT: Final = compile_statement(
    update(deliveries)
    .where(_D.delivery_no == bindparam("number"))
    .values({_D.state: bindparam("new_state"), _D.attempt_budget: bindparam("budget"), _D.updated_at: NOW})
)


def _retry(mark: str) -> Statement:
    """`mark` ensures that the attempt is returned only once."""
    return Statement(
        f"""
        UPDATE {deliveries} FORCE INDEX (PRIMARY)
        SET state = 'PENDING', attempts = attempts - (spent = {Spent.DELAYED}), {mark},
            lease_until = LEAST(lease_until, UTC_TIMESTAMP(6)),
            updated_at = UTC_TIMESTAMP(6){refresh_derived(deliveries)}
        WHERE delivery_no IN (%s) AND state IN ('LEASED', 'PENDING') AND spent >= {Spent.DELAYED}
            AND cause = COALESCE(%s, cause)
        """,
        ("delivery_nos", "cause"),
    )


RETRY: Final = _retry("cause = NULL, discard_reported = 0")
"""Make those due that wait after a release with a delay, with this cause or, for NULL, with any.

`spent` stays, so that a consumer that repeats its release gets the same answer.
"""
RETRY_WITH_CAUSE: Final = _retry(f"spent = {Spent.DELAYED_UNSTARTED}")
"""The same, but the cause stays. A repeated release is then refused, which changes nothing either."""


# Looking.
_SHOWN: Final = (
    _D.delivery_no,
    _D.delivery_id,
    _D.subscription_id,
    _D.event_id,
    _D.state,
    _D.attempts,
    _D.attempt_budget,
    _D.epoch,
    _D.lease_until,
    _D.acked_at,
    _D.created_at,
    _D.updated_at,
    _D.cause,
    _fact(is_missed),
    _fact(is_held),
    _D.discard_reported,
)
SHOW: Final = compile_statement(
    select(subscriptions.c.namespace_id, subscriptions.c.application_id, subscriptions.c.queue_id, *_SHOWN)
    .join_from(deliveries, subscriptions, _D.subscription_id == subscriptions.c.subscription_id)
    .where(_D.delivery_id == bindparam("delivery_id"))
)
"""Read one delivery with the ids of its owner: namespace, application and queue."""

# The groups (in_window, state) in ix_deliveries_claim. Each group is ordered by number.
_GROUPS: Final = (
    (0, DeliveryState.PENDING),
    (1, DeliveryState.PENDING),
    (1, DeliveryState.LEASED),
    (1, DeliveryState.EXPIRED),
    (0, DeliveryState.ACKED),
    (0, DeliveryState.DISCARDED),
)


PLACE: Final = compile_statement(
    select(_D.delivery_no).where(
        _D.delivery_id == bindparam("delivery_id"), _D.subscription_id == bindparam("subscription_id")
    )
)
CLOCK: Final = compile_statement(select(NOW))


@cache
def page(only: DeliveryState | None) -> Statement:
    """Return the query for one page of a subscription's deliveries, in one state or in any.

    It reads at most one page from each group and merges them. This avoids sorting all deliveries of a subscription.
    """
    parts = [
        select(*_SHOWN)
        .where(
            _D.subscription_id == bindparam("subscription_id"),
            _D.in_window == literal_column(str(in_window)),
            _D.state == _state(state),
            _D.delivery_no > bindparam("after"),
        )
        .with_hint(deliveries, _BY_CLAIM, "mysql")
        .order_by(_D.delivery_no)
        .limit(bindparam("page"))
        for in_window, state in _GROUPS
        if only in {None, state}
    ]
    return compile_statement(union_all(*parts).order_by(text("delivery_no")).limit(bindparam("page")))


def _among(column: str, index: str) -> Statement:
    return compile_statement(
        select(*_SHOWN)
        .with_hint(deliveries, f"FORCE INDEX ({index})", "mysql")
        .where(
            _D[column].in_(bindparam(f"{column}s", expanding=True)),
            _D.subscription_id == bindparam("subscription_id"),
            _D.state.in_(bindparam("states", expanding=True)),
            _D.delivery_no > bindparam("after"),
        )
        .order_by(_D.delivery_no)
        .limit(bindparam("page"))
    )


AMONG: Final = _among("delivery_id", "uq_deliveries_id")
OF_EVENTS: Final = _among("event_id", "uq_deliveries_event")
"""One page of the deliveries with given ids, or of given events. Each reads one row for an id."""


def _aware(moment: datetime | None) -> datetime | None:
    """Add the time zone UTC to a time from the database."""
    return None if moment is None else moment.replace(tzinfo=UTC)


def facts_of(row: tuple[Any, ...]) -> tuple[str, Facts]:
    """Return the public id and the facts of a delivery from a row of `LOCK`."""
    now, delivery_id, number, subscription_id, state, attempts, budget, *lease = row
    epoch, consumer_id, spent, digest, lease_until, acked_at, updated_at, cause, discard_reported = lease
    return delivery_id, Facts(
        now=now.replace(tzinfo=UTC),
        delivery_no=number,
        subscription_id=subscription_id,
        state=DeliveryState(state),
        attempts=attempts,
        attempt_budget=budget,
        epoch=epoch,
        consumer_id=consumer_id,
        spent=Spent(spent),
        lease_secret_sha256=digest,
        lease_until=_aware(lease_until),
        acked_at=_aware(acked_at),
        updated_at=_aware(updated_at),
        cause=cause,
        discard_reported=bool(discard_reported),
    )
