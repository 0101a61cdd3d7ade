"""An event that kills every receiver uses up its own attempts, and not those of the events around it."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.platform.deliveries import end_leases
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase

EVENTS = 12
BUDGET = 4


@pytest.mark.medium
@pytest.mark.timeout(180)
async def test_only_the_event_that_kills_the_receiver_expires(
    tmp_path: Path, receiver: ReceiverDatabase, node: Node, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api, attempt_budget=BUDGET)
    # It is the oldest, so it is always among the first that a receiver gets.
    deadly, *others = [await cancelled_task(api) for _ in range(EVENTS)]
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    for _ in range(BUDGET):
        points = "tests.support.receiver.programs.stop_points"
        async with ReceiverProcess("deadly", variables={**variables, "DEADLY": deadly}, module=points) as process:
            assert await process.ended() == (-signal.SIGKILL, "")
        # A session that the node has not ended yet could take the events again.
        await until(lambda: not node.platform.tally.sessions.total())
        await end_leases(platform_dsn, subscription_id)
        rows = await until_deliveries(
            platform_dsn, subscription_id, lambda rows: all(row["state"] != "LEASED" for row in rows)
        )

    ended = {row["task_id"]: (row["state"], row["attempts"]) for row in rows}
    assert ended.pop(deadly) == ("EXPIRED", BUDGET)
    assert ended.keys() == set(others)
    # Those that a receiver held have lost two attempts together with the deadly event, and the third was successful.
    assert {state for state, _ in ended.values()} == {"ACKED"}
    assert max(attempts for _, attempts in ended.values()) == 3
    assert len(await receiver.applied_flags()) == EVENTS - 1
