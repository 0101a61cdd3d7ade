"""A conflict from its refusal to its acknowledgement, with the commands that a person has for it."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

from receiver import Receiver
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    outcome,
    receiver_variables,
    subscribe,
)

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node
    from tests.support.receiver.fixtures.database import ReceiverDatabase


async def test_refused_events_are_found_repaired_stored_and_acknowledged(
    ran: Commands,
    tmp_path: Path,
    node: Node,
    credentials: dict[str, Any],
    receiver: ReceiverDatabase,
    api: Api,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(4)]
    rows = {row["task_id"]: row for row in await deliveries(platform_dsn, subscription_id)}
    taken, clashing, invalid, fine = (rows[task_id] for task_id in tasks)
    # One event id is known with other content, one task has its version from another event, and one event is invalid.
    await receiver.sql(
        "INSERT INTO receiver_inbox VALUES ('task-result-view', %s, %s, '{\"a\":1}', REPEAT('0', 64), 1, NOW())",
        api.queue_id, taken["event_id"],
    )  # fmt: skip
    (task,) = await named_rows(platform_dsn, "SELECT version FROM tasks WHERE task_id = %s", clashing["task_id"])
    await receiver.sql(
        "INSERT INTO receiver_task_views VALUES ('task-result-view', %s, %s, %s, REPEAT('f', 32), 'X', NULL, 1, NOW(),"
        " NOW())",
        api.queue_id, clashing["task_id"], task["version"],
    )  # fmt: skip
    wrong = "UPDATE events SET event = REPLACE(event, %s, %s) WHERE event_id = %s"
    await named_rows(platform_dsn, wrong, '"CANCELLED"', '"CANCELED"', invalid["event_id"])
    await named_rows(
        platform_dsn, "UPDATE deliveries SET attempt_budget = 1 WHERE subscription_id = %s", subscription_id
    )
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    async with ReceiverProcess("consume", variables=variables) as process:
        await process.logged(outcome("event_conflict"))
        await process.logged(outcome("version_conflict"))
        await process.logged(outcome("invalid"))
        await eventually(lambda: receiver.sql("SELECT 1 FROM receiver_quarantine"), lambda rows: len(rows) == 3)
        await process.logged(outcome("applied"))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")

    refused = {
        taken["delivery_id"]: "event_conflict",
        clashing["delivery_id"]: "version_conflict",
        invalid["delivery_id"]: "invalid",
    }
    show = f"quarantine show {taken['delivery_id']} --show-event --json"
    listed, shown, status, tried = await ran(
        "quarantine list --json", show, "status --json", "quarantine retry --all --json", variables=variables
    )
    assert (listed.code, {one["delivery_id"]: one["reason"] for one in listed.objects}) == (0, refused)
    assert not any("event" in one or "result" in one for one in listed.objects)
    (found,) = shown.objects
    assert (shown.code, found["recorded_sha256"], found["event"]["event_id"]) == (0, "0" * 64, taken["event_id"])
    assert "state" in found["different_members"]
    assert found["detail"] == "the stored row was changed after it arrived; run: receiver verify"
    await receiver.sql("UPDATE receiver_inbox SET event = LEFT(event, 3) WHERE event_id = %s", taken["event_id"])
    (cut,) = await ran(show, variables=variables)
    assert "cut off" in cut.objects[0]["damage"]
    assert (status.code, status.objects[0]["quarantined"]) == (1, 3)
    assert any("receiver quarantine list" in one for one in status.objects[0]["problems"])
    # The cause is still there.
    assert (tried.code, {one["delivery_id"]: one["outcome"] for one in tried.objects}) == (1, refused)

    await receiver.sql("DELETE FROM receiver_inbox WHERE event_id = %s", taken["event_id"])
    await receiver.sql("DELETE FROM receiver_task_views WHERE task_id = %s", clashing["task_id"])
    await named_rows(
        platform_dsn,
        "UPDATE deliveries SET state = 'EXPIRED' WHERE subscription_id = %s AND state <> 'ACKED'",
        subscription_id,
    )
    both = f"{taken['delivery_id']} {clashing['delivery_id']}"
    tried, expired, discarded, waiting, listed, granted = await ran(
        f"quarantine retry {both} --json",
        "quarantine expired --json",
        f"quarantine discard {invalid['delivery_id']}",
        "quarantine list --json",
        "quarantine list --all --json",
        f"quarantine grant {both} --attempts 5",
        variables=variables,
    )
    assert (tried.code, [one["outcome"] for one in tried.objects]) == (0, ["applied", "applied"])
    assert (tried.said, discarded.code, waiting.objects) == ([], 0, [])
    assert sorted(one["state"] for one in listed.objects) == ["discarded", "stored", "stored"]
    assert {view["task_id"] for view in await receiver.views()} == {one["task_id"] for one in (taken, clashing, fine)}
    assert {one["delivery_id"]: one["quarantine"] for one in expired.objects} == {invalid["delivery_id"]: "open"}
    assert granted.out == "granted=0 already_acknowledged=2\n"  # although no receiver runs

    discard = f"quarantine discard {invalid['delivery_id']} --delivery"
    discarded, verified = await ran(discard, "verify --platform", variables=variables)
    assert (discarded.code, verified.code) == (0, 0), verified
    assert {row["state"] for row in await deliveries(platform_dsn, subscription_id)} == {"ACKED", "DISCARDED"}


async def test_redeliver_says_how_to_store_what_a_replay_has_refused(
    ran: Commands, variables: dict[str, str], receiver: ReceiverDatabase, api: Api, platform_dsn: DSN
) -> None:
    await cancelled_task(api)
    async with Receiver(variables=variables):
        await eventually(
            lambda: deliveries(platform_dsn, variables["ORBIT_SUBSCRIPTION_ID"]),
            lambda rows: rows[0]["state"] == "ACKED",
        )
    await receiver.sql("DELETE FROM receiver_inbox")
    await receiver.sql("UPDATE receiver_task_views SET last_event_id = REPEAT('f', 32)")
    assert (await ran.one("replay", "--all", variables=variables)).code == 1

    answer = await ran.one("quarantine", "redeliver", variables=variables)
    assert (answer.code, answer.out) == (0, "waiting=0 expired=0\n")
    await receiver.sql("DELETE FROM receiver_task_views")
    await ran(answer.said[-1].partition("run: receiver ")[2], variables=variables)
    assert len(await receiver.views()) == 1
    assert not (await ran.one("quarantine", "redeliver", variables=variables)).said
