"""The lease with which the workers of `receiver work --beat` elect the leader that runs Celery's scheduler.

The lease is the row named `beat` in `receiver_state`. One term as the leader is called a *turn*, and has a random
token. A row with an empty value names no holder, and counts as no lease.

The lease lasts for `LEASE_S` from the row's `updated_at`, by the database's clock. Acquiring, renewing, checking and
releasing it each lock its row, so they happen one after the other.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from hmac import compare_digest
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from receiver.core.records import state
from receiver.core.records.access import sql

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction
    from receiver.celery.records.beat.entries import BeatWriter

LEASE_NAME: Final = "beat"
LEASE_S: Final = 15

_FROM_STATE: Final = "value, updated_at, UTC_TIMESTAMP(6) FROM receiver_state"
_READ_LEASE: Final = sql(f"SELECT {_FROM_STATE} WHERE $scope AND name = $name AND value <> ''")
READ_LEASES_OF_ALL_QUEUES: Final = (
    f"SELECT queue_id, {_FROM_STATE} WHERE consumer_name = %(consumer_name)s AND name = %(name)s AND value <> ''"
)
_READ_TIMES: Final = sql("SELECT updated_at, UTC_TIMESTAMP(6) FROM receiver_state WHERE $scope AND name = $name")
_LOCK: Final = (
    "SELECT value FROM receiver_state WHERE consumer_name = %(consumer_name)s AND queue_id = %(queue_id)s"
    " AND name = %(name)s FOR UPDATE"
)


class Holder(msgspec.Struct, frozen=True):
    """The JSON value of the lease's row: the worker that is the leader, or was last."""

    token: str
    """The id of the turn. It is empty once the worker has released the lease."""
    worker: str
    scheduler: str
    """The class, as the setting `beat_scheduler` names it."""
    since: datetime
    failure: str | None = None
    """Why the last released turn has failed. It stays until a scheduler works again, and contains no secret."""


class Lease(NamedTuple):
    """All times are the database's."""

    holder: Holder
    renewed_at: datetime
    now: datetime

    @property
    def until(self) -> datetime:
        """When the turn ends unless it is renewed, or when it has ended."""
        return self.renewed_at + timedelta(seconds=LEASE_S if self.holder.token else 0)

    @property
    def is_held(self) -> bool:
        return self.now < self.until


class Candidate(NamedTuple):
    worker: str
    scheduler: str


def parse_lease(value: str, renewed_at: datetime, now: datetime) -> Lease:
    return Lease(msgspec.json.decode(value, type=Holder), renewed_at.replace(tzinfo=UTC), now.replace(tzinfo=UTC))


async def read_lease(transaction: Transaction, scope: Mapping[str, str]) -> Lease | None:
    """Return the lease, or None if the workers do not use `--beat`."""
    row = await transaction.fetch_one(_READ_LEASE, {**scope, "name": LEASE_NAME})
    return None if row is None else parse_lease(*row)


def is_available(lease: Lease | None, token: str) -> bool:
    """The lease can already have this token, if an earlier `acquire` has committed but its COMMIT got no answer."""
    return lease is None or not lease.is_held or compare_digest(lease.holder.token, token)


async def acquire(transaction: Transaction, *, scope: Mapping[str, str], token: str, candidate: Candidate) -> bool:
    # Create the row with an empty value if it is missing, so that there is a row to lock.
    value = await state.setdefault(transaction, scope, LEASE_NAME, "")
    ((renewed_at, now),) = await transaction.fetch(_READ_TIMES, {**scope, "name": LEASE_NAME})
    previous = parse_lease(value, renewed_at, now) if value else None
    if not is_available(previous, token):
        return False
    failure = previous.holder.failure if previous else None
    await _write_holder(transaction, scope, Holder(token, *candidate, now.replace(tzinfo=UTC), failure))
    return True


async def renew(transaction: Transaction, *, scope: Mapping[str, str], token: str, has_caught_up: bool) -> bool:
    """Extend a turn, and return whether it still has the lease.

    `has_caught_up` says that this turn's scheduler has at least once sent all periodic tasks that were due. That shows
    that it works, so the `failure` of an earlier turn is cleared.
    """
    holder = _holder_with_token(await state.read(transaction, scope, LEASE_NAME, lock=True), token)
    if holder is not None:
        await _write_holder(transaction, scope, replace(holder, failure=None) if has_caught_up else holder)
    return holder is not None


async def release(transaction: Transaction, *, scope: Mapping[str, str], token: str, failure: str | None) -> None:
    """End a turn, so that another worker need not wait until its lease expires."""
    if holder := _holder_with_token(await state.read(transaction, scope, LEASE_NAME, lock=True), token):
        await _write_holder(transaction, scope, replace(holder, token="", failure=failure or holder.failure))


def lock_and_check(writer: BeatWriter, scope: Mapping[str, str], token: str) -> bool:
    """Return whether a turn has the lease. If so, it keeps it until the end of the writer's transaction.

    An expired lease is good enough here: another worker only reads the scheduler's state after it has put its own token
    into the row.
    """
    rows = writer.execute(_LOCK, {**scope, "name": LEASE_NAME})
    return _holder_with_token(rows[0][0] if rows else None, token) is not None


def _holder_with_token(value: str | None, token: str) -> Holder | None:
    holder = msgspec.json.decode(value, type=Holder) if value else None
    return holder if holder is not None and compare_digest(holder.token, token) else None


async def _write_holder(transaction: Transaction, scope: Mapping[str, str], holder: Holder) -> None:
    await state.write(transaction, scope, LEASE_NAME, msgspec.json.encode(holder).decode())
