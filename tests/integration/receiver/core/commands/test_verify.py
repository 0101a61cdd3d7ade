"""`receiver verify` and `receiver rebuild-view` as processes, next to a receiver that consumes."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING

import pytest

from receiver import Receiver
from receiver.core.inbox.outcome import EventConflict
from receiver.core.quarantine.refusal import RefusedEvent
from receiver.core.quarantine.rows import Quarantine
from tests.support.database.servers import ReceiverDSNs
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase, receiver_database
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    until_deliveries,
)
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api


async def consumed(count: int, api: Api, platform: DSN, variables: dict[str, str]) -> list[str]:
    """Cancel so many tasks, and wait until all deliveries are acknowledged. Return the ids of the tasks."""
    tasks = await asyncio.gather(*(cancelled_task(api) for _ in range(count)))
    await until_deliveries(
        platform, variables["ORBIT_SUBSCRIPTION_ID"], lambda rows: {row["state"] for row in rows} == {"ACKED"}
    )
    return list(tasks)


@pytest.mark.oceanbase
async def test_damage_is_named_rebuilt_and_gone_while_a_receiver_consumes(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    # An automatic replay could bring the deleted event back before it is missed.
    async with ReceiverProcess("consume", variables=variables | {"RECEIVER_AUTO_REPLAY": "0"}) as process:
        first, second, third = await consumed(3, api, platform_dsn, variables)
        (clean,) = await ran("verify --platform", variables=variables)

        await receiver.sql("UPDATE receiver_task_views SET task_version = 1 WHERE task_id = %s", first)
        await receiver.sql("DELETE FROM receiver_task_views WHERE task_id = %s", second)
        damaged, planned, alone, intact, unknown, rebuilt = await ran(
            "verify --json",
            "rebuild-view --dry-run",
            *(f"rebuild-view --task {one}" for one in (first, first, "e" * 32)),
            "rebuild-view",
            variables=variables,
        )

        (lost,) = await receiver.sql(
            "SELECT event_id FROM receiver_inbox WHERE JSON_VALUE(event, '$.task_id') = %s", third
        )
        await receiver.sql("DELETE FROM receiver_inbox WHERE event_id = %s", lost["event_id"])
        missing, refused = await ran("verify --platform", "rebuild-view", variables=variables)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")

    assert clean[:2] == (0, "")
    assert clean.said[-1].startswith("3 events and 3 views in ")
    assert clean.said[-1].endswith(" s: no problems")
    events = {row["task_id"]: row["event_id"] for row in await deliveries(platform_dsn, subscription_id)}
    assert damaged.code == 1
    assert {
        (one["problem"], one["task_id"], one["event_id"], one["consumer_name"], one["queue_id"])
        for one in damaged.objects
    } == {
        ("view_wrong", first, events[first], "task-result-view", api.queue_id),
        ("view_missing", second, events[second], "task-result-view", api.queue_id),
    }
    assert planned[:2] == (0, "would_change=2\n")
    assert alone[:2] == rebuilt[:2] == (0, "changed=1\n")
    assert intact[:2] == unknown[:2] == (0, "changed=0\n")
    assert first not in "".join(intact.said)
    assert "e" * 32 in unknown.said[-1]
    assert missing.code == 1
    assert [line.split()[0] for line in missing.out.splitlines()] == ["problem=event_missing", "problem=not_stored"]
    assert all(f"event_id={lost['event_id']}" in line for line in missing.out.splitlines())
    assert refused[:2] == (1, "changed=0\n")
    assert refused.said[-1].endswith("run: receiver verify")


@pytest.mark.long
async def test_a_restored_backup_is_verified_and_catches_up_and_what_it_lacks_is_named(
    ran: Commands,
    receiver: ReceiverDatabase,
    variables: dict[str, str],
    api: Api,
    platform_dsn: DSN,
    other_dsns: ReceiverDSNs,
) -> None:
    subscription_id = variables["ORBIT_SUBSCRIPTION_ID"]
    async with Receiver(variables=variables):
        await consumed(4, api, platform_dsn, variables)
        backup = {"receiver_inbox": await receiver.inbox(), "receiver_task_views": await receiver.views()}
        backup["receiver_state"] = await receiver.sql("SELECT * FROM receiver_state")
        (late,) = await consumed(1, api, platform_dsn, variables)
    waiting = {await cancelled_task(api) for _ in range(2)}

    async with receiver_database(other_dsns) as restored:
        for table, rows in backup.items():
            for row in rows:
                await restored.sql(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(row))})", *row.values())
        elsewhere = variables | {"ORBIT_RECEIVER_DSN": restored.dsns.run.render(), "RECEIVER_AUTO_REPLAY": "0"}
        assert (await ran.one("verify", variables=elsewhere))[:2] == (0, "")
        assert (await ran.one("bind", variables=elsewhere)).code == 0
        async with Receiver(variables=elsewhere):
            await until_deliveries(
                platform_dsn, subscription_id, lambda rows: {row["state"] for row in rows} == {"ACKED"}
            )
        assert waiting < {view["task_id"] for view in await restored.views()}
        (verified,) = await ran("verify --platform --json", variables=elsewhere)
    (lacking,) = [row for row in await deliveries(platform_dsn, subscription_id) if row["task_id"] == late]
    assert (verified.code, [(one["problem"], one["event_id"]) for one in verified.objects]) == (
        1,
        [("not_stored", lacking["event_id"])],
    )


async def test_a_right_view_is_not_overwritten_from_a_wrong_event_while_the_right_one_waits(
    ran: Commands, receiver: ReceiverDatabase
) -> None:
    """Somebody changes two stored events and their digests. Orbit sends one of them again, and it is refused."""
    tasks = [an_id(number, kind="c") for number in (1, 2)]
    right, other = (an_event(number, task_id=task, result={"n": 1}) for number, task in enumerate(tasks, 1))
    store = receiver.store()
    for event in (right, other):
        await store.apply(event)
    views = await receiver.views()
    # MySQL assigns from left to right, so the digest fits the new text.
    await receiver.sql(
        "UPDATE receiver_inbox SET event = REPLACE(event, '\"n\":1', '\"n\":3'), event_sha256 = SHA2(event, 256)"
    )
    with pytest.raises(EventConflict) as conflict:
        await store.apply(right)
    refused = RefusedEvent.from_error(an_id(9, kind="d"), right, conflict.value.outcome, conflict.value)
    await Quarantine(receiver.lane(), consumer_name=NAME, queue_id=QUEUE).keep(refused)

    verified, planned, rebuilt = await ran(
        "verify --json",
        "rebuild-view --dry-run",
        "rebuild-view",
        variables={"ORBIT_RECEIVER_DSN": receiver.dsns.run.render()},
    )
    assert [(one["problem"], one["task_id"]) for one in verified.objects] == [
        ("event_refused", right.task_id),
        ("view_wrong", right.task_id),
        ("view_wrong", other.task_id),
    ]
    assert (verified.code, verified.objects[0]["delivery_id"]) == (1, refused.delivery_id)
    assert (planned.code, planned.out, rebuilt.code, rebuilt.out) == (1, "would_change=1\n", 1, "changed=1\n")
    for said in (planned.said, rebuilt.said):
        assert next(line for line in said if right.task_id in line).startswith(f"left out: task {right.task_id}")
    results = {view["task_id"]: view["result"] for view in await receiver.views()}
    assert results == {right.task_id: views[0]["result"], other.task_id: '{"n":3}'}

    (forced, verified) = await ran(
        "rebuild-view --include-refused", "verify", variables={"ORBIT_RECEIVER_DSN": receiver.dsns.run.render()}
    )
    assert (forced.code, forced.out) == (0, "changed=1\n")
    assert (verified.code, verified.out.count("\n")) == (1, 1), "the refused event still waits"
