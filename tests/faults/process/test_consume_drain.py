"""SIGTERM with every place taken: what commits is acknowledged, nothing else is, and nobody's attempt is wasted."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

import pytest

from receiver.core.settings import MAX_TRANSACTIONS
from tests.support.database.admin import named_rows
from tests.support.receiver.fixtures.database import ReceiverDatabase
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node

HANDLERS = MAX_TRANSACTIONS
WAITING = HANDLERS
"""A receiver that has stored nothing yet holds one more result for each transaction."""


@pytest.mark.long
async def test_sigterm_with_every_handler_busy_and_deliveries_waiting(
    tmp_path: Path, receiver: ReceiverDatabase, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api, window=HANDLERS + WAITING)
    for _ in range(HANDLERS + WAITING):
        await cancelled_task(api)
    gates = tmp_path / "gates"
    gates.mkdir()
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    async with ReceiverProcess(
        "gate", variables={**variables, "GATE": str(gates)}, module="tests.support.receiver.programs.stop_points"
    ) as process:
        at_gate = [line["event_id"] for line in await process.logged(message("at the gate"), count=HANDLERS)]
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: [row["state"] for row in rows] == ["LEASED"] * len(rows)
        )
        process.send(signal.SIGTERM)
        [draining] = await process.logged(message("draining"))
        assert draining["at_most_s"] < 10
        await until_deliveries(
            platform_dsn, subscription_id, lambda rows: [row["state"] for row in rows].count("PENDING") == WAITING
        )
        # Two transactions end within the drain, two never do.
        for event_id in at_gate[:2]:
            (gates / event_id).touch()
        assert await process.ended() == (0, "")
    assert len(await process.logged(message("at the gate"))) == HANDLERS
    committed = set(await receiver.applied_flags())
    assert committed == set(at_gate[:2])
    rows = await deliveries(platform_dsn, subscription_id)
    assert {row["event_id"] for row in rows if row["state"] == "ACKED"} == committed
    attempts = {row["event_id"]: row["attempts"] for row in rows}
    assert [attempts[event_id] for event_id in at_gate] == [1] * HANDLERS
    waiting = [row for row in rows if row["event_id"] not in at_gate]
    assert [(row["state"], row["attempts"]) for row in waiting] == [("PENDING", 0)] * WAITING
    assert await named_rows(
        platform_dsn, "SELECT enabled FROM subscriptions WHERE subscription_id = %s", subscription_id
    ) == [{"enabled": 1}]
    assert len(await process.logged(outcome("applied"))) == 2


async def test_a_second_signal_ends_the_receiver_at_once_with_1(
    tmp_path: Path, receiver: ReceiverDatabase, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    async with ReceiverProcess(
        "gate", variables={**variables, "GATE": str(tmp_path)}, module="tests.support.receiver.programs.stop_points"
    ) as process:
        await process.logged(message("at the gate"))
        process.send(signal.SIGTERM)
        await process.logged(message("draining"))
        process.send(signal.SIGINT)
        code, out = await process.ended()
    assert (code, out) == (1, "")
    assert await receiver.inbox() == []
    assert [row["state"] for row in await deliveries(platform_dsn, subscription_id)] == ["LEASED"]
