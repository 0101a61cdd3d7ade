"""Write the rows that workers with `--beat` leave, at any age and without such workers."""

from datetime import UTC, datetime
from hashlib import sha256

import msgspec

from receiver.records.beat.lease import LEASE_NAME, Holder
from tests.support.database.admin import sql

JUST_RENEWED = -3600
"""An age at which a lease stays held, however slowly a test runs."""


async def write_lease(dsn, scope, *, age_s=JUST_RENEWED, **changes):
    usual = {"token": "secret-turn", "worker": "one@shop", "scheduler": "celery.beat:PersistentScheduler"}
    holder = Holder(since=datetime.now(UTC), **usual | changes)
    await sql(
        dsn,
        "REPLACE INTO receiver_state (consumer_name, queue_id, name, value, updated_at)"
        " VALUES (%s, %s, %s, %s, UTC_TIMESTAMP(6) - INTERVAL %s SECOND)",
        *(scope["consumer_name"], scope["queue_id"], LEASE_NAME, msgspec.json.encode(holder).decode(), age_s),
    )


async def write_entry(dsn, scope, name, *, task="shop.tidy", schedule="0 3 * * *", runs=1, error=None):
    await sql(
        dsn,
        "REPLACE INTO receiver_beat (consumer_name, queue_id, entry_id, name, task, schedule, last_run_at, runs, error)"
        " VALUES (%s, %s, %s, %s, %s, %s, '2026-01-02 03:00:00', %s, %s)",
        *(scope["consumer_name"], scope["queue_id"], sha256(name.encode()).hexdigest()),
        *(name, task, schedule, runs, error),
    )
