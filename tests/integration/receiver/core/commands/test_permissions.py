"""Exactly which permissions the commands need: with these they work, without any one of them they do not."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from receiver import Receiver
from tests.support.database import admin
from tests.support.platform.nodes import fresh_credentials
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    cancelled_task,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node

CONSUME = frozenset({"events:read", "events:consume"})
DEMO = CONSUME | {"events:manage", "tasks:submit", "tasks:cancel"}


async def narrow(platform: DSN, credentials: dict[str, Any], permissions: frozenset[str]) -> dict[str, Any]:
    """Make another credential on the same names, with these permissions alone."""
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    made = await fresh_credentials(platform, **names)
    change = "UPDATE credentials SET permissions = %s WHERE credential_id = %s"
    async with admin.session(platform) as session:
        await session.sql(change, " ".join(sorted(permissions)), made["credential_id"])
        assert session.cursor.rowcount == 1
    return made


async def test_two_permissions_are_enough_to_find_the_subscription_and_to_consume(
    tmp_path: Path, receiver: ReceiverDatabase, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    made = await api.subscribe(f"receiver.task-result-view.{api.queue_id}")
    subscription_id = made.json()["subscription_id"]
    await cancelled_task(api)
    narrowed = await narrow(platform_dsn, credentials, CONSUME)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=narrowed, dsn=receiver.dsns.run)
    async with Receiver(variables=variables):
        await until_deliveries(platform_dsn, subscription_id, lambda rows: rows[0]["state"] == "ACKED")


@pytest.mark.parametrize("missing", sorted(CONSUME))
async def test_consume_without_one_of_its_permissions_ends_with_1_and_takes_nothing(
    ran: Commands,
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
    missing: str,
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    narrowed = await narrow(platform_dsn, credentials, CONSUME - {missing})
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=narrowed, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    answer = await ran.one("consume", variables=variables)
    assert answer[:2] == (1, "")
    assert answer.said[-1].startswith("error: HTTP 403 PERMISSION_DENIED")
    (row,) = await until_deliveries(platform_dsn, subscription_id, lambda rows: len(rows) == 1)
    assert (row["state"], row["attempts"]) == ("PENDING", 0)


async def test_five_permissions_are_enough_for_the_demo(
    ran: Commands,
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    platform_dsn: DSN,
) -> None:
    narrowed = await narrow(platform_dsn, credentials, DEMO)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=narrowed, dsn=receiver.dsns.run)
    answer = await ran.one("demo", variables=variables)
    assert answer.code == 0, answer


@pytest.mark.long
@pytest.mark.parametrize("missing", ["events:consume", "events:manage", "tasks:cancel", "tasks:submit"])
async def test_the_demo_without_one_of_its_permissions_ends_with_1_and_prints_nothing(
    ran: Commands,
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    platform_dsn: DSN,
    missing: str,
) -> None:
    narrowed = await narrow(platform_dsn, credentials, DEMO - {missing})
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=narrowed, dsn=receiver.dsns.run)
    answer = await ran.one("demo", variables=variables)
    assert answer[:2] == (1, "")
    assert answer.said[-1].startswith("error: HTTP 403 PERMISSION_DENIED")
    assert await receiver.inbox() == []
