"""`receiver init` and `receiver demo` as processes: each printed field against the rows of both databases."""

from __future__ import annotations

import asyncio
import re
import signal
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.sdk import EventConsumer, OrbitError
from receiver import Receiver
from receiver.core.consume.demo import Demo, DemoFailed, demo
from receiver.core.inbox.outcome import Applied
from receiver.core.settings import load_settings
from tests.support.database.admin import named_rows
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.receiver.fixtures.process import ReceiverProcess, deliveries, message, receiver_variables, subscribe
from tests.support.receiver.handlers import shop_handler
from tests.support.timeouts import timing_out
from toxiproxy.common.faults import DropCommitOk, DropFrame, HoldCommit
from toxiproxy.mysql.proxy import MySQLProxy
from toxiproxy.websocket.relay import FrameRelay

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.sdk import Delivery
    from tests.support.database.servers import ReceiverDSNs
    from tests.support.platform.nodes import Api, Node

LINES = re.compile(
    r"task=([0-9a-f]{32}) state=([A-Z_]+) inbox_duplicate=(true|false) applied_events=(\d+)\n"
    r"ack_confirmed=(\d+) pending=(\d+) subscription_enabled=(true|false)\n"
)
INIT_LINE = "receiver_schema_initialized=true foreign_keys=0\n"


@pytest.fixture
def variables(tmp_path: Path, node: Node, credentials: dict[str, Any], receiver: ReceiverDatabase) -> dict[str, str]:
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)


async def subscriptions(platform: DSN, queue_id: str) -> list[dict[str, Any]]:
    return await named_rows(platform, "SELECT * FROM subscriptions WHERE queue_id = %s", queue_id)


async def test_init_prints_its_line_once_and_fails_the_second_time(ran: Commands, receiver_dsns: ReceiverDSNs) -> None:
    first, second = await ran("init", "init", variables={"ORBIT_RECEIVER_DSN": receiver_dsns.init.render()})

    assert (first[:2], second[:2]) == ((0, INIT_LINE), (1, ""))
    assert second.said == ["error: the table receiver_inbox already exists; run init only once for a database"]


@pytest.mark.oceanbase
async def test_every_printed_field_is_what_both_databases_hold(
    receiver: ReceiverDatabase, variables: dict[str, str], platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    async with ReceiverProcess("demo", variables=variables) as process:
        code, out = await process.ended()
    assert code == 0, (process.log, process.noise)
    printed = LINES.fullmatch(out)
    assert printed is not None, out
    task_id = printed[1]
    assert printed.groups()[1:] == ("CANCELLED", "true", "1", "1", "0", "false")

    (task,) = await named_rows(platform_dsn, "SELECT * FROM tasks WHERE queue_id = %s", credentials["queue_id"])
    assert (task["task_id"], task["state"]) == (task_id, "CANCELLED")
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert subscription["enabled"] == 0
    (delivery,) = await deliveries(platform_dsn, subscription["subscription_id"])
    assert (delivery["state"], delivery["attempts"], delivery["task_id"]) == ("ACKED", 1, task_id)

    (stored,) = filter(message("stored twice"), process.log)
    assert (stored["first"], stored["then"]) == ("applied", "duplicate")
    (row,) = await receiver.inbox()
    (event,) = await named_rows(platform_dsn, "SELECT * FROM events WHERE event_id = %s", row["event_id"])
    assert event["task_id"] == task_id
    assert (row["consumer_name"], row["queue_id"], row["applied"]) == (NAME, credentials["queue_id"], 1)
    assert delivery["event_id"] == row["event_id"]
    view = await receiver.view()
    assert (view["task_id"], view["state"], view["result"]) == (task_id, "CANCELLED", None)
    assert (view["last_event_id"], view["applied_events"]) == (row["event_id"], 1)


@pytest.mark.medium
async def test_a_second_demo_makes_new_identities_beside_the_first(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str]
) -> None:
    tasks = []
    for _ in range(2):
        answer = await ran.one("demo", variables=variables)
        code, out = answer[:2]
        assert code == 0, (answer.log, answer.said)
        printed = LINES.fullmatch(out)
        assert printed is not None
        tasks.append(printed[1])
    assert sorted(tasks) == [view["task_id"] for view in await receiver.views()]
    assert len(set(tasks)) == 2


async def test_a_lost_ok_of_commit_makes_the_demo_print_nothing_false(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        armed = proxy.arm(DropCommitOk())
        through = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
        answer = await ran.one("demo", variables={**variables, "ORBIT_RECEIVER_DSN": through.render()})
        code, out = answer[:2]
        assert armed.fired
    assert code == 0, (answer.log, answer.said)
    printed = LINES.fullmatch(out)
    assert printed is not None
    assert printed.groups()[1:] == ("CANCELLED", "true", "1", "1", "0", "false")
    assert (await receiver.view())["applied_events"] == 1
    (unconfirmed,) = filter(message("commit unconfirmed"), answer.log)
    assert unconfirmed["event_id"] == (await receiver.inbox())[0]["event_id"]
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert [row["state"] for row in await deliveries(platform_dsn, subscription["subscription_id"])] == ["ACKED"]


@pytest.mark.long
async def test_another_tasks_event_ends_the_demo_with_1_and_nothing_acknowledged(
    receiver: ReceiverDatabase, variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    async with ReceiverProcess(
        "stranger", variables=variables, module="tests.support.receiver.programs.stop_points"
    ) as process:
        code, out = await process.ended()
    assert (code, out) == (1, ""), (process.log, process.noise)
    assert process.noise[-1].startswith("error: received an event of another task, ")
    # Everything is left for inspection: both tasks and their deliveries, the subscription still taking events.
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert subscription["enabled"] == 1
    left = await deliveries(platform_dsn, subscription["subscription_id"])
    assert len(left) == 2
    assert "ACKED" not in {row["state"] for row in left}
    assert await receiver.inbox() == []


@pytest.mark.long
async def test_an_interrupted_demo_exits_with_130_and_prints_nothing(
    receiver: ReceiverDatabase, variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        armed = proxy.arm(HoldCommit(600.0))
        through = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
        async with ReceiverProcess("demo", variables={**variables, "ORBIT_RECEIVER_DSN": through.render()}) as process:
            await armed.wait(30)
            process.send(signal.SIGINT)
            assert await process.ended() == (130, "")
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert subscription["enabled"] == 1


async def test_a_demo_without_tables_fails_before_it_makes_anything(
    ran: Commands, receiver: ReceiverDatabase, variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    await receiver.sql("DROP TABLE receiver_task_views")
    answer = await ran.one("demo", variables=variables)
    assert answer[:2] == (1, "")
    assert answer.said == ["error: receiver_task_views is absent, needed: a table (run: receiver init)"]
    assert await subscriptions(platform_dsn, credentials["queue_id"]) == []


async def test_a_receiver_that_uses_a_handler_is_refused(variables: dict[str, str], api: Api) -> None:
    given = {"ORBIT_SUBSCRIPTION_ID": await subscribe(api), "RECEIVER_HANDLER": f"{shop_handler.__name__}:on_result"}
    async with Receiver(variables=variables | given):
        pass
    with pytest.raises(DemoFailed, match="uses a handler"):
        await demo(load_settings(variables), asyncio.Event())


async def test_an_invalid_event_fails_the_demo(
    variables: dict[str, str], platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Damaged(Demo):
        async def submit_and_cancel(self) -> str:
            task_id = await super().submit_and_cancel()
            damage = "UPDATE events SET event = REPLACE(event, 'CANCELLED', 'SUCCEEDED') WHERE task_id = %s"
            await named_rows(platform_dsn, damage, task_id)
            return task_id

    monkeypatch.setattr("receiver.core.consume.demo.Demo", Damaged)
    with pytest.raises(DemoFailed, match="has an invalid event"):
        await demo(load_settings(variables), asyncio.Event())


async def test_a_refused_consumer_fails_the_demo(variables: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    class Unsubscribed(Demo):
        async def subscribe(self) -> str:
            return new_id()

    monkeypatch.setattr("receiver.core.consume.demo.Demo", Unsubscribed)
    with pytest.raises(OrbitError):
        await demo(load_settings(variables), asyncio.Event())


async def test_a_demo_whose_event_never_comes_ends_after_20_s_and_leaves_everything(
    variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = asyncio.Event()
    stops: list[float] = []
    stop = EventConsumer.stop

    class Forgetful(Demo):
        async def submit_and_cancel(self) -> str:
            waiting.set()
            return new_id()

    async def noted_stop(consumer: EventConsumer, drain_s: float) -> None:
        stops.append(drain_s)
        await stop(consumer, drain_s)

    monkeypatch.setattr(EventConsumer, "stop", noted_stop)
    async with timing_out(20, after=waiting):
        monkeypatch.setattr("receiver.core.consume.demo.Demo", Forgetful)
        with pytest.raises(DemoFailed, match="it did not finish within 20 s"):
            await demo(load_settings(variables), asyncio.Event())

    assert stops == [5.0]
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert subscription["enabled"] == 1


async def test_a_second_call_that_is_no_duplicate_fails_the_demo_unacknowledged(
    variables: dict[str, str], credentials: dict[str, Any], platform_dsn: DSN, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Forgetful(Demo):
        async def _store_once(self, delivery: Delivery) -> Applied:
            return Applied(applied=True, duplicate=False)

    monkeypatch.setattr("receiver.core.consume.demo.Demo", Forgetful)
    with pytest.raises(DemoFailed, match="the event was applied, then applied"):
        await demo(load_settings(variables), asyncio.Event())
    (subscription,) = await subscriptions(platform_dsn, credentials["queue_id"])
    assert [row["state"] for row in await deliveries(platform_dsn, subscription["subscription_id"])] != ["ACKED"]


@pytest.mark.parametrize(
    "change", ["applied_events = 2", "state = 'SUCCEEDED'", "last_event_id = REPEAT('0', 32)", "task_id = 'x'"]
)
async def test_a_view_that_is_not_the_events_fails_the_demo(
    receiver: ReceiverDatabase, variables: dict[str, str], change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Meddled(Demo):
        async def _read_view(self, event_id: str) -> tuple[str, int]:
            await receiver.sql(f"UPDATE receiver_task_views SET {change}")
            return await super()._read_view(event_id)

    monkeypatch.setattr("receiver.core.consume.demo.Demo", Meddled)
    with pytest.raises(DemoFailed, match=r"the view is|the task has no view"):
        await demo(load_settings(variables), asyncio.Event())


@pytest.mark.long
async def test_an_ack_whose_answer_never_comes_is_not_printed_as_confirmed(
    ran: Commands, variables: dict[str, str], node: Node, receiver: ReceiverDatabase
) -> None:
    host, port = node.base_url.removeprefix("http://").split(":")
    async with FrameRelay(host, int(port)) as relay:
        armed = relay.arm(DropFrame("ack", answers="event.ack"))
        through = {**variables, "ORBIT_URL": f"http://127.0.0.1:{relay.port}"}
        answer = await ran.one("demo", variables=through)
        assert answer[:2] == (1, "")
        assert armed.fired
    assert answer.said[-1] == "error: the ACK was not confirmed: 0 confirmed, 1 pending"
    assert (await receiver.view())["applied_events"] == 1


@pytest.mark.parametrize(
    ("command", "changes", "error"),
    [
        (
            "init",
            {"ORBIT_RECEIVER_DSN": ""},
            "error: ORBIT_RECEIVER_DSN: is not set; set it or ORBIT_RECEIVER_DSN_FILE",
        ),
        ("demo", {"ORBIT_URL": ""}, "error: ORBIT_URL: is not set"),
        ("demo", {"ORBIT_CREDENTIALS_FILE": "/nonexistent"}, "error: ORBIT_CREDENTIALS_FILE: cannot be read"),
        ("consume", {"ORBIT_SUBSCRIPTION_ID": "none"}, "error: ORBIT_SUBSCRIPTION_ID: must"),
        ("consume", {"RECEIVER_NAME": "a b"}, "error: RECEIVER_NAME: must be"),
    ],
)
@pytest.mark.medium
async def test_a_wrong_setting_exits_with_2_before_anything_is_opened(
    ran: Commands,
    receiver: ReceiverDatabase,
    variables: dict[str, str],
    credentials: dict[str, Any],
    platform_dsn: DSN,
    command: str,
    changes: dict[str, str],
    error: str,
) -> None:
    answer = await ran.one(command, variables={**variables, **changes})
    assert answer[:2] == (2, "")
    (line,) = answer.said
    assert line.startswith(error)
    assert await subscriptions(platform_dsn, credentials["queue_id"]) == await receiver.inbox() == []


@pytest.mark.medium
async def test_no_output_holds_a_credential(
    ran: Commands, variables: dict[str, str], credentials: dict[str, Any], receiver: ReceiverDatabase
) -> None:
    answer = await ran.one("demo", "--log-level", "DEBUG", variables=variables)
    code, out = answer[:2]
    assert code == 0, (answer.log, answer.said)
    everything = out + repr(answer.log) + repr(answer.said)
    assert credentials["token"] not in everything
    assert receiver.dsns.run.password not in everything
