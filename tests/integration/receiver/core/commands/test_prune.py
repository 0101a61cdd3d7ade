"""`receiver prune` keeps what Orbit can still deliver, and a late delivery of a pruned event is a duplicate."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from structlog.testing import capture_logs

from receiver import Receiver
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import (
    cancelled_task,
    deliveries,
    receiver_variables,
    subscribe,
    until_deliveries,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase


async def consumed(word: str, count: int, variables: dict[str, str]) -> None:
    """Consume until so many events have this outcome."""
    with capture_logs() as lines:
        async with Receiver(variables=variables):
            await until(lambda: sum(line["event"] == f"event {word}" for line in lines) >= count)


async def test_what_orbit_can_still_deliver_stays_and_what_it_delivers_all_the_same_is_a_duplicate(
    ran: Commands,
    tmp_path: Path,
    node: Node,
    credentials: dict[str, Any],
    receiver: ReceiverDatabase,
    api: Api,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api)
    for _ in range(3):
        await cancelled_task(api)
    personal, first = "personal " * 20, await deliveries(platform_dsn, subscription_id)
    ids = [row["event_id"] for row in first]
    for event_id in ids:
        await named_rows(
            platform_dsn, "UPDATE events SET event = REPLACE(event, '\"state\"', %s) WHERE event_id = %s",
            f'"result":"{personal}","state"', event_id,
        )  # fmt: skip
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    await consumed("applied", 3, variables)
    await until_deliveries(platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"})
    await receiver.sql("UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 100 DAY")
    await receiver.sql("UPDATE receiver_task_views SET updated_at = updated_at - INTERVAL 100 DAY")
    change = "UPDATE deliveries SET {} WHERE subscription_id = %s"
    await named_rows(platform_dsn, change.format("created_at = created_at - INTERVAL 101 DAY"), subscription_id)
    await named_rows(
        platform_dsn, f"{change.format('state = %s')} AND event_id = %s", "EXPIRED", subscription_id, ids[0]
    )

    prune, show = "prune --older-than 90d", f"show event {ids[1]} --json"
    commands = (f"{prune} --dry-run", prune, "verify --platform", show, f"{prune} --tasks")
    would, removed, verified, shown, refused = await ran(*commands, variables=variables)
    assert (would.code, would.out.split()[0]) == (0, "would_remove_results=2")
    assert (removed.code, removed.out.split()[0]) == (0, "removed_results=2")
    assert {row["event_id"] for row in await receiver.inbox() if personal in row["event"]} == {ids[0]}
    assert {view["result"] for view in await receiver.views()} == {json.dumps(personal)}
    assert (verified.code, verified.out) == (0, "")
    assert (shown.objects[0]["intact"], shown.objects[0]["pruned"]) == (True, True)
    assert (refused.code, refused.said[0].startswith("error: ORBIT_RECEIVER_PRUNE_DSN: is not set")) == (2, True)

    # A restored backup of Orbit delivers an acknowledged event once more.
    await named_rows(
        platform_dsn,
        f"{change.format('state = %s, attempts = 0')} AND event_id = %s",
        "PENDING",
        subscription_id,
        ids[1],
    )
    views = await receiver.views()
    await consumed("duplicate", 1, variables)
    assert await receiver.views() == views

    # Whole tasks go when Orbit has removed them, too.
    variables["ORBIT_RECEIVER_PRUNE_DSN"] = receiver.dsns.admin.render()
    (removed,) = await ran(f"{prune} --tasks", variables=variables)
    assert (removed.code, removed.out) == (0, "removed_events=0 removed_views=0\n")
    assert "because Orbit still has later ones" in removed.said[-1]
    await named_rows(platform_dsn, "DELETE FROM deliveries WHERE subscription_id = %s", subscription_id)
    (removed,) = await ran(f"{prune} --tasks", variables=variables)
    assert (removed.code, removed.out) == (0, "removed_events=3 removed_views=3\n")
    assert await receiver.inbox() == await receiver.views() == []


async def test_a_wrong_database_is_named_by_its_own_variable(
    ran: Commands, variables: dict[str, str], platform_dsn: DSN
) -> None:
    wrong = variables | {"ORBIT_RECEIVER_PRUNE_DSN": platform_dsn.render()}
    for options in ("--tasks", "--dry-run"):
        (refused,) = await ran(f"prune --older-than 90d {options}", variables=wrong)
        assert refused.code == 1
        assert "the database in ORBIT_RECEIVER_PRUNE_DSN lacks tables of the receiver" in refused.said[-1]


async def test_a_database_without_events_of_this_receiver_is_noted(
    ran: Commands, variables: dict[str, str], receiver: ReceiverDatabase
) -> None:
    """It can be the database of another receiver, where nothing would ever be removed."""
    variables["ORBIT_RECEIVER_PRUNE_DSN"] = receiver.dsns.admin.render()

    (removed,) = await ran("prune --older-than 90d --tasks", variables=variables)

    assert (removed.code, removed.out) == (0, "removed_events=0 removed_views=0\n")
    assert any(
        "the database in ORBIT_RECEIVER_PRUNE_DSN has no events for RECEIVER_NAME=" in one for one in removed.said
    )
