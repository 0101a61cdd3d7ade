"""From an empty database to a receiver that consumes, with nothing but the commands' own words."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

from orbit.sdk import RESULT_EVENT_TYPES
from tests.support.receiver.commands import Commands
from tests.support.receiver.process import (
    ReceiverProcess,
    cancelled_task,
    outcome,
    receiver_variables,
)

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.database.servers import ReceiverDSNs
    from tests.support.platform.nodes import Api, Node


async def test_init_subscribes_once_and_its_last_line_starts_the_receiver(
    ran: Commands, tmp_path: Path, node: Node, credentials: dict[str, Any], api: Api, receiver_dsns: ReceiverDSNs
) -> None:
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver_dsns.init)

    nobody = await ran.one("init", "--subscribe", variables=variables | {"ORBIT_URL": "http://127.0.0.1:1"})
    first = await ran.one("init", "--subscribe", variables=variables)
    again = await ran.one("init", "--subscribe", variables=variables)
    other = await ran.one("init", "--subscribe", variables=variables | {"RECEIVER_NAME": "search"})
    without = await ran.one("init", variables=variables)

    assert nobody[:2] == (1, "receiver_schema_initialized=true foreign_keys=0\n")
    assert nobody[2][-1].startswith("error: cannot connect")
    (subscription,) = [
        one
        for one in (await api.http.get("/v1/subscriptions")).json()["subscriptions"]
        if f"subscription_id={one['subscription_id']}\n" == first[1]
    ]
    assert set(subscription["event_types"]) == {"task.succeeded", "task.failed", "task.cancelled", "task.needs_review"}
    assert first == again
    assert first[2][0] == "the tables already exist and were not changed; after an upgrade, run: receiver migrate"
    assert (other[0], other[1] != first[1]) == (0, True)
    assert (without[0], without[1]) == (1, "")

    setting, *command = first[2][-1].removeprefix("next, run: ").split()
    name, _, value = setting.partition("=")
    task_id = await cancelled_task(api)
    assert command == ["receiver", "consume"]
    ready = variables | {"ORBIT_RECEIVER_DSN": receiver_dsns.run.render(), name: value}
    async with ReceiverProcess("consume", variables=ready) as process:
        (line,) = await process.logged(outcome("applied"))
        process.send(signal.SIGTERM)
        assert await process.ended() == (0, "")
    assert line["task_id"] == task_id


async def test_init_keeps_a_small_window_and_says_how_to_widen_it(ran, tmp_path, node, credentials, api, receiver_dsns):
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver_dsns.init)
    made = await api.subscribe(f"receiver.old.{api.queue_id}", event_types=sorted(RESULT_EVENT_TYPES), window=64)

    code, _, said, _ = await ran.one("init", "--subscribe", variables=variables | {"RECEIVER_NAME": "old"})

    assert (code, (await api.http.get("/v1/subscriptions")).json()["subscriptions"]) == (0, [made.json()])
    assert f"orbit sub window {made.json()['subscription_id']} 1000" in "".join(said)


async def test_init_alone_says_where_a_subscription_comes_from(ran: Commands, receiver_dsns: ReceiverDSNs) -> None:
    code, out, said, _ = await ran.one("init", variables={"ORBIT_RECEIVER_DSN": receiver_dsns.init.render()})

    assert (code, out) == (0, "receiver_schema_initialized=true foreign_keys=0\n")
    assert "receiver init --subscribe" in said[-1]
