"""The tables change under a running receiver: what does no harm stops nothing, what breaks a rule is an outage."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

import pytest

from tests.support.database.admin import disconnect
from tests.support.platform.deliveries import end_leases
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    until_deliveries,
)

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api

EVENTS = 8


@pytest.fixture
def subscription_id(variables: dict[str, str]) -> str:
    return variables["ORBIT_SUBSCRIPTION_ID"]


@pytest.mark.long
async def test_a_receiver_comes_back_from_an_outage_and_starts_again_with_a_column_that_was_added(
    receiver: ReceiverDatabase, variables: dict[str, str], subscription_id: str, api: Api, platform_dsn: DSN
) -> None:
    run = receiver.dsns.run
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(message("consuming"))
        await receiver.sql(
            "ALTER TABLE receiver_inbox ADD COLUMN dba_note VARCHAR(20) NULL, ADD KEY by_date (accepted_at)"
        )
        await receiver.sql(f"REVOKE INSERT ON `{run.database}`.* FROM %s@'%%'", run.user)
        await disconnect(receiver.dsns.admin, run.user)
        await cancelled_task(api)
        await process.logged(lambda line: line.get("paused") is True)
        await end_leases(platform_dsn, subscription_id)
        await receiver.sql(f"GRANT INSERT ON `{run.database}`.* TO %s@'%%'", run.user)
        await process.logged(message("database available again"))
        await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED", within_s=60)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    async with ReceiverProcess("consume", variables=variables) as process:
        await cancelled_task(api)
        await process.logged(outcome("applied"))
        (warning,) = await process.logged(message("tables were changed"))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert warning["found"] == "added column receiver_inbox.dba_note; added index receiver_inbox.by_date"


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "column", "reason"),
    [
        pytest.param(
            "receiver_inbox",
            "applied",
            "receiver_inbox unique key is (applied), needed: none such",
            marks=pytest.mark.medium,
        ),
        ("receiver_task_views", "state", "receiver_task_views unique key is (state), needed: none such"),
    ],
)
async def test_a_unique_key_that_is_added_is_an_outage_with_that_reason_until_it_is_gone(
    receiver: ReceiverDatabase,
    variables: dict[str, str],
    subscription_id: str,
    api: Api,
    platform_dsn: DSN,
    table: str,
    column: str,
    reason: str,
) -> None:
    async with ReceiverProcess("consume", variables=variables) as process:
        await cancelled_task(api)
        await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")
        before = await receiver.views()
        await receiver.sql(f"ALTER TABLE {table} ADD UNIQUE KEY too_much ({column})")
        for _ in range(EVENTS):
            await cancelled_task(api)
        (refused, *_) = await process.logged(message("database refused"), count=2)
        assert refused["reason"] == reason
        (failed, *_) = await process.logged(outcome("unavailable"))
        assert (reason in failed["reason"], failed["paused"]) == (True, True)
        # Nothing is taken a second time while the key is there.
        rows = await deliveries(platform_dsn, subscription_id)
        assert {row["attempts"] for row in rows} <= {0, 1}
        assert [row["state"] for row in rows].count("ACKED") == 1
        assert await receiver.views() == before
        await end_leases(platform_dsn, subscription_id)
        await receiver.sql(f"ALTER TABLE {table} DROP KEY too_much")
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}, within_s=90
        )
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert len(await receiver.inbox()) == len(await receiver.views()) == EVENTS + 1
