"""From an empty database to a receiver that consumes, with nothing but the commands' own words."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Any

import pytest

from orbit.sdk import RESULT_EVENT_TYPES, InvalidConfiguration
from receiver import Receiver
from receiver.core.settings import DEFAULT_NAME, load_consume_settings, load_settings
from receiver.core.setup.subscribe import subscribe, with_subscription
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.process import (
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
    other = await ran.one(
        "init", "--subscribe", variables=variables | {"RECEIVER_NAME": "search", "RECEIVER_HANDLER": "search:index"}
    )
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
    assert f"beside {DEFAULT_NAME}," in other[2][-2]
    assert ["set RECEIVER_HANDLER" in " ".join(answer.said) for answer in (first, other)] == [True, False]
    assert (without[0], without[1]) == (1, "")

    command = first[2][-1].removeprefix("next, run: ").split()
    task_id = await cancelled_task(api)
    assert command == ["receiver", "consume"]
    ready = variables | {"ORBIT_RECEIVER_DSN": receiver_dsns.run.render()}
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


async def test_init_suggests_nothing_at_the_level_warning(ran: Commands, receiver_dsns: ReceiverDSNs) -> None:
    variables = {"ORBIT_RECEIVER_DSN": receiver_dsns.init.render()}
    code, out, said, _ = await ran.one("init", "--log-level", "warning", variables=variables)

    assert (code, out, said) == (0, "receiver_schema_initialized=true foreign_keys=0\n", [])


@pytest.fixture
def unset(variables):
    """The settings without the id, beside a subscription that somebody has made by hand."""
    return {name: value for name, value in variables.items() if name != "ORBIT_SUBSCRIPTION_ID"}


async def made_for(variables, name="task-result-view"):
    return (await subscribe(load_settings(variables | {"RECEIVER_NAME": name}))).subscription_id


async def found_for(variables, name="task-result-view"):
    return (await with_subscription(load_consume_settings(variables | {"RECEIVER_NAME": name}))).subscription_id


async def test_each_name_finds_its_own_subscription_and_a_mistyped_one_none(unset, api):
    made = {name: await made_for(unset, name) for name in ("shop", "shop.eu", "Shop")}

    assert {name: await found_for(unset, name) for name in made} == made
    for name in ("shpo", "sho", "task-result-view"):
        with pytest.raises(InvalidConfiguration, match=rf"receiver {name};.*RECEIVER_NAME.*shop\.eu"):
            await Receiver(name=name, variables=unset).__aenter__()
    assert len((await api.http.get("/v1/subscriptions")).json()["subscriptions"]) == 4


async def test_a_subscription_follows_its_binding_and_two_are_never_chosen_from(ran, variables, unset):
    made = await made_for(unset, "old")
    assert (await ran.one("bind", variables=unset | {"ORBIT_SUBSCRIPTION_ID": made, "RECEIVER_NAME": "new"})).code == 0
    assert await found_for(unset, "new") == made
    with pytest.raises(InvalidConfiguration):
        await found_for(unset, "old")

    async with Receiver(variables=variables):
        pass
    by_hand, second = variables["ORBIT_SUBSCRIPTION_ID"], await made_for(unset)
    with pytest.raises(InvalidConfiguration, match=f"{by_hand}, {second}"):
        await found_for(unset)


async def test_the_commands_find_the_subscription_or_say_that_there_is_none(ran, unset, api, receiver):
    lines = ("status", "replay --missing", "verify --platform", "quarantine expired", "doctor")
    *refused, doctor = await ran("consume", *lines, variables=unset)
    assert {(one.code, "receiver init --subscribe" in one.said[-1]) for one in refused} == {(2, True)}
    assert (doctor.code, "receiver init --subscribe" in doctor.out) == (1, True)

    await made_for(unset)
    await cancelled_task(api)
    async with Receiver(variables=unset):
        await eventually(receiver.views, bool)
    assert [one.code for one in await ran(*lines, variables=unset)] == [0] * len(lines)
