"""`receiver tail`: every new event once, in the order in which they were stored."""

from __future__ import annotations

import asyncio
import json
import signal
from typing import TYPE_CHECKING

import pytest

from receiver.cli.commands import tail
from receiver.cli.commands.tail import Tail
from receiver.core.records.queries import Queries
from tests.support.receiver.fixtures.commands import Commands
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import ReceiverProcess, variables_without_orbit
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    import pytest

    from receiver.core.records.queries import StoredEvent
    from tests.support.receiver.fixtures.database import ReceiverDatabase


def numbers(events: list[StoredEvent]) -> list[int]:
    return [int(json.loads(one.event)["event_id"][1:], 16) for one in events]


async def test_each_new_event_comes_once_and_too_many_are_admitted(
    receiver: ReceiverDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tail, "PAGE_SIZE", 4)
    store = receiver.store()
    source = Tail(Queries(receiver.lane(), consumer_name=NAME, queue_id=QUEUE))
    assert await source.poll(2) == ([], False)
    for number in (9, 3, 5):
        await store.apply(an_event(number, version=number, result="large"))
    events, missed = await source.poll(2)
    assert (numbers(events), missed) == ([9, 3, 5], False)
    assert [one.applied for one in events] == [True, False, False]
    assert "large" not in events[0].event
    assert await source.poll(2) == ([], False)
    for number in (12, 11, 10, 14, 13):
        await store.apply(an_event(number, version=number))
    events, missed = await source.poll(2)
    assert (numbers(events), missed) == ([11, 10, 14, 13], True)
    assert await source.poll(2) == ([], False)


async def test_it_ends_with_a_signal(receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1))
    variables = variables_without_orbit(receiver.dsns.run)
    async with ReceiverProcess("tail", variables=variables) as process, asyncio.timeout(30):
        assert process._process is not None
        assert process._process.stdout is not None
        line = (await process._process.stdout.readline()).decode()
        process.send(signal.SIGINT)
        assert await process.ended() == (0, "")
    assert f" outcome=applied event_type=task.succeeded task_id={'c' * 32} task_version=1 event_id={an_id(1)} " in line


@pytest.mark.medium
async def test_a_wrong_password_ends_it(ran: Commands, receiver: ReceiverDatabase) -> None:
    variables = variables_without_orbit(receiver.dsns.run)
    variables["ORBIT_RECEIVER_DSN"] = variables["ORBIT_RECEIVER_DSN"].replace("@", "wrong@")
    (answer,) = await ran("tail", variables=variables)
    assert answer.code == 1
    assert "password" in answer.said[-1]


@pytest.mark.long
@pytest.mark.with_features
async def test_the_readers_name_a_text_that_is_cut_off(ran: Commands, receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1, result="some text"))
    await receiver.sql("UPDATE receiver_inbox SET event = LEFT(event, 30)")
    await receiver.sql("UPDATE receiver_task_views SET result = LEFT(result, 3)")
    variables = variables_without_orbit(receiver.dsns.run)
    event, task, verified = await ran(
        f"show event {an_id(1).upper()} --json",
        f"show task {'C' * 32} --show-result --json",
        "verify",
        variables=variables,
    )
    async with ReceiverProcess("tail", "--json", variables=variables) as process, asyncio.timeout(30):
        assert process._process is not None
        assert process._process.stdout is not None
        line = json.loads(await process._process.stdout.readline())
    assert (line["event_id"], event.objects[0]["intact"]) == (an_id(1), False)
    assert all("cut off" in one["damage"] for one in (line, event.objects[0], task.objects[0]))
    assert verified.code == 1
    assert an_id(1) in verified.out
