"""Read who runs Celery's scheduler for `receiver work --beat`, and its entries. `receiver.celery.beat` writes both.

The lease is the value `beat` in `receiver_state`. It lasts for `LEASE_S` from the row's `updated_at`, by the database's
clock. The entries are the rows of `receiver_beat`. A `scope` has `consumer_name` and `queue_id`.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from receiver.records.access import if_migrated, sql

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction

LEASE_NAME: Final = "beat"
LEASE_S: Final = 15
MOST_ENTRIES: Final = 1000

_LEASE: Final = sql(
    "SELECT value, updated_at, UTC_TIMESTAMP(6) FROM receiver_state WHERE $scope AND name = $name AND value <> ''"
)
_ENTRIES: Final = sql(
    "SELECT name, task, schedule, last_run_at, runs, error FROM receiver_beat WHERE $scope AND removed_at IS NULL"
    " ORDER BY name, entry_id LIMIT $most"
)


class Holder(msgspec.Struct, frozen=True):
    """The value of the lease's row: the worker that is in charge, or was last."""

    token: str
    """Names one turn. It is empty once the worker has given its turn up."""
    worker: str
    scheduler: str
    """The class, as the setting `beat_scheduler` names it."""
    since: datetime
    """When the turn began."""
    failure: str | None = None
    """Why the last turn that was given up has failed. It stays until a scheduler works again, and has no secret."""


class Lease(NamedTuple):
    """The lease at the time `now`. All times are the database's."""

    holder: Holder
    renewed_at: datetime
    now: datetime

    @property
    def until(self) -> datetime:
        """When the turn ends unless it is renewed, or when it has ended."""
        return self.renewed_at + timedelta(seconds=LEASE_S if self.holder.token else 0)

    @property
    def is_held(self) -> bool:
        """Whether a worker is in charge."""
        return self.now < self.until


class BeatEntry(NamedTuple):
    """An entry of the schedule."""

    name: str
    task: str
    schedule: str
    last_run_at: datetime | None
    runs: int
    error: str | None
    """The class of the exception, if the last run could not be sent, or what keeps the entry from running."""


def lease_of(value: str, renewed_at: datetime, now: datetime) -> Lease:
    """Return the lease that a row of `receiver_state` has."""
    return Lease(msgspec.json.decode(value, type=Holder), renewed_at.replace(tzinfo=UTC), now.replace(tzinfo=UTC))


async def read_lease(transaction: Transaction, scope: Mapping[str, str]) -> Lease | None:
    """Return the lease, or None if the workers do not use `--beat`."""
    row = await if_migrated(transaction.fetch_one(_LEASE, {**scope, "name": LEASE_NAME}))
    return None if row is None else lease_of(*row)


async def read_entries(transaction: Transaction, scope: Mapping[str, str], most: int = MOST_ENTRIES) -> list[BeatEntry]:
    """Return the first entries by name. Only call this if there is a lease, because the table may be missing."""
    rows = await transaction.fetch(_ENTRIES, {**scope, "most": most})
    return [
        BeatEntry(name, task, schedule, last_run_at.replace(tzinfo=UTC) if runs else None, runs, error)
        for name, task, schedule, last_run_at, runs, error in rows
    ]
