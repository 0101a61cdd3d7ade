"""`receiver consume` as a process: what it takes, what it refuses, what it says about each event."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest
from structlog.testing import capture_logs

from orbit.protocol.limits import Limits
from receiver import Receiver
from tests.support.database.admin import named_rows
from tests.support.platform.nodes import fresh_credentials, running_node
from tests.support.receiver.fixtures.commands import Commands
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
from tests.support.wire.front import front

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node


@pytest.fixture
def variables(tmp_path: Path, node: Node, credentials: dict[str, Any], receiver: ReceiverDatabase) -> dict[str, str]:
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


def all_acked(count: int) -> Any:
    return lambda rows: [row["state"] for row in rows] == ["ACKED"] * count


async def test_every_event_is_stored_acknowledged_and_has_one_line(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(8)]
    async with ReceiverProcess("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}) as process:
        rows = await until_deliveries(platform_dsn, subscription_id, all_acked(8))
        lines = await process.logged(outcome("applied"), count=8)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert {view["task_id"] for view in await receiver.views()} == set(tasks)
    assert {row["attempts"] for row in rows} == {1}
    assert {(line["event_id"], line["task_id"]) for line in lines} == {
        (row["event_id"], row["task_id"]) for row in rows
    }
    for line in lines:
        assert (line["level"], line["outcome"], line["delivery_attempt"]) == ("info", "applied", 1)
    (stopped,) = await process.logged(message("stopped"))
    assert (stopped["received"], stopped["acknowledged"], stopped["applied"], stopped["pending"]) == (8, 8, 8, 0)
    assert await named_rows(
        platform_dsn, "SELECT enabled FROM subscriptions WHERE subscription_id = %s", subscription_id
    ) == [{"enabled": 1}]


@pytest.mark.medium
async def test_two_receivers_of_one_name_share_a_subscription_and_apply_each_event_once(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    given = {**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}
    async with ReceiverProcess("consume", variables=given) as one, ReceiverProcess("consume", variables=given) as two:
        await one.logged(message("consuming"))
        await two.logged(message("consuming"))
        await asyncio.gather(*(cancelled_task(api) for _ in range(30)))
        await until_deliveries(platform_dsn, subscription_id, all_acked(30))
        for process in (one, two):
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
    assert len(await receiver.inbox()) == len(await receiver.views()) == 30
    assert {view["applied_events"] for view in await receiver.views()} == {1}


async def test_a_subscription_of_another_queue_is_refused_and_its_deliveries_keep_their_attempts(
    ran: Commands,
    tmp_path: Path,
    receiver: ReceiverDatabase,
    node: Node,
    credentials: dict[str, Any],
    api: Api,
    platform_dsn: DSN,
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    other = await fresh_credentials(
        platform_dsn, application=credentials["application"], namespace=credentials["namespace"], queue="other"
    )
    variables = receiver_variables(
        tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    answer = await ran.one("consume", variables={**variables, "ORBIT_QUEUE_ID": other["queue_id"]})
    assert answer[:2] == (1, "")
    (error,) = answer.said
    assert f"is for queue {credentials['queue_id']}, but the configured queue is {other['queue_id']}" in error
    assert [(row["state"], row["attempts"]) for row in await deliveries(platform_dsn, subscription_id)] == [
        ("PENDING", 0)
    ]


@pytest.mark.parametrize(("name", "warned"), [("task-result-view", [("warning", "orders")]), ("orders", [])])
async def test_a_name_without_events_beside_others_is_a_warning(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api, name: str, warned: list[tuple[str, str]]
) -> None:
    await receiver.sql(
        "INSERT INTO receiver_inbox VALUES ('orders', %s, 'e', '', '', 1, UTC_TIMESTAMP()), ('x', 'q', 'e', '', '', 1,"
        " UTC_TIMESTAMP())",
        api.queue_id,
    )

    with capture_logs() as lines:
        async with Receiver(name=name, subscription_id=await subscribe(api), variables=variables):
            pass

    found = [line for line in lines if line["event"] == "no events under this name"]
    assert [(line["log_level"], line["others"]) for line in found] == warned


async def test_a_subscription_with_other_than_result_events_is_refused_untouched(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api, event_types=["task.submitted", "task.cancelled"])
    await cancelled_task(api)
    answer = await ran.one("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id})
    assert answer[:2] == (1, "")
    (error,) = answer.said
    assert error.endswith("has task.submitted; the receiver only takes results")
    assert {row["attempts"] for row in await deliveries(platform_dsn, subscription_id)} == {0}
    assert await receiver.inbox() == []


async def test_a_database_of_another_shape_is_refused_by_name_with_nothing_taken(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await receiver.sql("ALTER TABLE receiver_inbox MODIFY event JSON NOT NULL")
    answer = await ran.one("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id})
    assert answer[:2] == (1, "")
    assert answer.said[0].startswith("error: receiver_inbox.event type is json, needed: mediumtext")
    assert [row["attempts"] for row in await deliveries(platform_dsn, subscription_id)] == [0]


async def test_an_account_without_a_privilege_is_refused_with_nothing_taken(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await receiver.sql(f"REVOKE UPDATE ON `{receiver.dsns.run.database}`.* FROM %s@'%%'", receiver.dsns.run.user)
    answer = await ran.one("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id})
    assert answer[:2] == (1, "")
    (error,) = answer.said
    assert "lacks UPDATE" in error
    assert [row["attempts"] for row in await deliveries(platform_dsn, subscription_id)] == [0]


async def test_conflicts_are_not_acknowledged_and_said_loudly_while_their_neighbours_are_stored(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(4)]
    rows = await deliveries(platform_dsn, subscription_id)
    taken = {row["task_id"]: row["event_id"] for row in rows}
    queue_id = api.queue_id
    # One event is known with other content, and one task has its version from another event.
    await receiver.sql(
        "INSERT INTO receiver_inbox VALUES ('task-result-view', %s, %s, '{}', REPEAT('0', 64), 1, UTC_TIMESTAMP(6))",
        queue_id, taken[tasks[0]],
    )  # fmt: skip
    (task,) = await named_rows(platform_dsn, "SELECT version FROM tasks WHERE task_id = %s", tasks[1])
    await receiver.sql(
        "INSERT INTO receiver_task_views VALUES ('task-result-view', %s, %s, %s, REPEAT('f', 32), 'SUCCEEDED', NULL, 1,"
        " UTC_TIMESTAMP(6), UTC_TIMESTAMP(6))",
        queue_id, tasks[1], task["version"],
    )  # fmt: skip
    async with ReceiverProcess("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}) as process:
        (known,) = await process.logged(outcome("event_conflict"))
        (clash,) = await process.logged(outcome("version_conflict"))
        await process.logged(outcome("applied"), count=2)
        rows = await until_deliveries(
            platform_dsn, subscription_id, lambda rows: sum(row["state"] == "ACKED" for row in rows) == 2
        )
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert (known["level"], known["event_id"], known["recorded_sha256"]) == ("error", taken[tasks[0]], "0" * 64)
    assert (clash["level"], clash["event_id"]) == ("error", taken[tasks[1]])
    acked = {row["task_id"] for row in rows if row["state"] == "ACKED"}
    assert acked == set(tasks[2:])
    assert taken[tasks[1]] not in {row["event_id"] for row in await receiver.inbox()}


async def test_a_revoked_credential_ends_it_with_the_setting_to_check(
    ran: Commands, tmp_path: Path, receiver: ReceiverDatabase, credentials: dict[str, Any], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    async with running_node(platform_dsn, limits=Limits(credential_check_s=0.1)) as node:
        variables = receiver_variables(
            tmp_path,
            url=node.base_url,
            credentials=credentials,
            dsn=receiver.dsns.run,
            subscription_id=subscription_id,
        )
        async with asyncio.TaskGroup() as group:
            consuming = group.create_task(ran.one("consume", variables=variables))
            await cancelled_task(api)
            await until_deliveries(platform_dsn, subscription_id, all_acked(1))
            revoke = "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE credential_id = %s"
            await named_rows(platform_dsn, revoke, credentials["credential_id"])

    code, out, said, log = consuming.result()
    (line,) = filter(message("ended by an error"), log)
    assert (code, out, said[-1]) == (1, "", f"error: {line['reason']}")
    assert said[-1].startswith("error: the session was refused: UNAUTHENTICATED")
    assert "check ORBIT_CREDENTIALS_FILE" in said[-1]


@pytest.mark.medium
async def test_invalid_events_fail_alone_loudly_and_their_neighbours_are_stored(
    receiver: ReceiverDatabase, variables: dict[str, str], api: Api, platform_dsn: DSN
) -> None:
    subscription_id = await subscribe(api)
    tasks = [await cancelled_task(api) for _ in range(4)]
    events = {row["task_id"]: row["event_id"] for row in await deliveries(platform_dsn, subscription_id)}
    for task_id, change in (
        (tasks[0], """REPLACE(event, '"state":"CANCELLED"', '"state":"SUCCEEDED"')"""),
        (tasks[2], """REPLACE(event, '"state":"CANCELLED"', '"result":null,"state":"CANCELLED"')"""),
    ):
        await named_rows(platform_dsn, f"UPDATE events SET event = {change} WHERE event_id = %s", events[task_id])
    async with ReceiverProcess("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}) as process:
        lines = await process.logged(outcome("invalid"), count=2)
        rows = await until_deliveries(
            platform_dsn, subscription_id, lambda rows: sum(row["state"] == "ACKED" for row in rows) == 2
        )
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert {line["event_id"]: (line["level"], line["reason"]) for line in lines} == {
        events[tasks[0]]: ("error", "event.state: does not belong to the event type"),
        events[tasks[2]]: ("error", "event.result: must not be null"),
    }
    assert {row["task_id"] for row in rows if row["state"] == "ACKED"} == {tasks[1], tasks[3]}
    assert {view["task_id"] for view in await receiver.views()} == {tasks[1], tasks[3]}
    (stopped,) = await process.logged(message("stopped"))
    assert (stopped["invalid"], stopped["applied"], stopped["reconnects"]) == (2, 2, 0)


@pytest.mark.long
@pytest.mark.parametrize("which", [signal.SIGTERM, signal.SIGINT])
async def test_a_signal_while_orbit_does_not_answer_the_start_ends_it_with_0(
    variables: dict[str, str], which: signal.Signals
) -> None:
    asked = asyncio.Event()

    async def say_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.set()
        await reader.read()
        writer.close()

    async with await asyncio.start_server(say_nothing, "127.0.0.1", 0) as silent:
        port = silent.sockets[0].getsockname()[1]
        given = {**variables, "ORBIT_URL": f"http://127.0.0.1:{port}", "ORBIT_SUBSCRIPTION_ID": "0" * 32}
        async with ReceiverProcess("consume", variables=given) as process:
            await asyncio.wait_for(asked.wait(), 30)
            process.send(which)
            assert await process.ended() == (0, "")
    # A request that had waited for its time limit would have been logged.
    assert [line["message"] for line in process.log] == ["stopped before any delivery was taken"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("answers", "ends"),
    [
        ([(502, "text/html"), (503, "text/plain"), (504, "text/html")], None),
        (
            [(502, "text/html"), (200, "text/html")],
            "status 200, text/html, is not an answer from Orbit: it is not strict JSON",
        ),
        ([(404, "text/plain")], "status 404, text/plain, is not an answer from Orbit"),
    ],
    ids=["not yet", "a page", "another service"],
)
async def test_a_start_waits_for_an_orbit_that_its_proxy_does_not_reach_yet(
    ran: Commands, variables: dict[str, str], api: Api, node: Node, answers: list[tuple[int, str]], ends: str | None
) -> None:
    left = list(answers)

    async def answer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        status, media = left.pop(0)
        writer.write(f"HTTP/1.1 {status} No\r\nContent-Type: {media}\r\nConnection: close\r\n\r\n".encode())
        writer.close()

    address = urlsplit(node.base_url)
    async with front(address.port or 0, instead=lambda: answer if left else None) as url:
        given = {**variables, "ORBIT_URL": url, "ORBIT_SUBSCRIPTION_ID": await subscribe(api)}
        if ends is None:
            async with ReceiverProcess("consume", variables=given) as process:
                await process.logged(message("consuming"))
                process.send(signal.SIGTERM)
                assert await process.ended() == (0, "")
            log = process.log
        else:
            code, out, said, log = await ran.one("consume", variables=given)
            assert (code, out, said) == (1, "", [f"error: {ends}; check ORBIT_URL, and the proxies in front of Orbit"])

    waited = [line["reason"] for line in log if line["message"] == "Orbit is not available yet"]
    assert waited == [
        f"status {status}, {media}, is not an answer from Orbit" for status, media in answers if status >= 500
    ]


@pytest.mark.parametrize("refuses_all", [False, True])
@pytest.mark.long
async def test_a_trigger_that_refuses_events_does_not_cost_their_whole_set_an_attempt(
    receiver, variables, api, platform_dsn, refuses_all
):
    subscription_id = await subscribe(api)
    tasks = await asyncio.gather(*(cancelled_task(api) for _ in range(40)))
    refused = tasks if refuses_all else tasks[20:21]
    await receiver.sql(
        "CREATE TRIGGER guard BEFORE INSERT ON receiver_task_views FOR EACH ROW"
        " IF NEW.task_id IN %s THEN SIGNAL SQLSTATE '45000'; END IF",
        refused,
    )
    async with ReceiverProcess("consume", variables={**variables, "ORBIT_SUBSCRIPTION_ID": subscription_id}) as process:
        assert (await process.logged(message("database unavailable")))[0]["errno"] == 1644
        if not refuses_all:
            await process.logged(outcome("applied"), count=39)
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    spent = {row["task_id"] for row in await deliveries(platform_dsn, subscription_id) if row["spent"]}
    assert spent <= {*refused}
    assert 1 <= len(spent) <= 8
    assert {view["task_id"] for view in await receiver.views()} == {*tasks} - {*refused}
