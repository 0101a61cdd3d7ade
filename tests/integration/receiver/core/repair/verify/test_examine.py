"""Damage of every kind is found and named, and repaired where the inbox has what is needed."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

import msgspec
import pytest

from receiver.core.repair.verify.examine import find_faults
from receiver.core.repair.verify.reading import LARGE_EVENT_BYTES, PAGE_SIZE, TableReader
from receiver.core.repair.verify.rebuild import rebuild_views
from receiver.core.repair.verify.rules import Scope
from tests.support.receiver.fixtures.database import NAME
from tests.support.wire.events import QUEUE, an_event, an_id

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from tests.support.receiver.fixtures.database import ReceiverDatabase

SCOPE = Scope(NAME, QUEUE)
ONE, SEVERAL, BIG = an_id(1, kind="c"), an_id(2, kind="c"), an_id(3, kind="c")
"""Three tasks: with one event (1), with three (2, 3, and 4, which came too late), and with a large event (5)."""

Found = set[tuple[str, str | None, str | None]]


async def fill(receiver: ReceiverDatabase) -> None:
    store = receiver.store()
    for event in (
        an_event(1, task_id=ONE, result={"n": 1}),
        an_event(2, task_id=SEVERAL, version=2, event_type="task.needs_review"),
        an_event(3, task_id=SEVERAL, version=5, result=msgspec.Raw(b"[1.50]")),
        an_event(4, task_id=SEVERAL, version=4, event_type="task.failed"),
        an_event(5, task_id=BIG, result="x" * (LARGE_EVENT_BYTES + 1)),
    ):
        await store.apply(event)


async def found(receiver: ReceiverDatabase, *, counted: int = PAGE_SIZE) -> Found:
    async with TableReader(receiver.dsns.run) as reader:
        return {
            (str(fault.problem), fault.task_id, fault.event_id)
            for scope in await reader.scopes()
            async for faults in find_faults(reader, scope, counted=counted)
            for fault in faults
            if fault.problem != "two_ends"  # the tasks of these tests succeed again and again
        }


async def mended(receiver: ReceiverDatabase, *, task_id: str | None = None) -> tuple[int, int]:
    async with TableReader(receiver.dsns.run, task_id=task_id) as reader:
        return (await rebuild_views(reader, receiver.lane(), SCOPE))[:2]


VIEW = f"UPDATE receiver_task_views SET {{}} WHERE task_id = '{SEVERAL}'"
EVENT = "UPDATE receiver_inbox SET {} WHERE event_id = '{}'"
COPIED_EVENT = (
    f"INSERT INTO receiver_inbox SELECT consumer_name, queue_id, '{an_id(8)}', event, event_sha256, 1, accepted_at"
    f" FROM receiver_inbox WHERE event_id = '{an_id(1)}'"
)
COPIED_VIEW = (
    "INSERT INTO receiver_task_views SELECT 'other', queue_id, task_id, task_version, last_event_id, state, result,"
    f" applied_events, created_at, updated_at FROM receiver_task_views WHERE task_id = '{ONE}'"
)

REPAIRED: dict[str, tuple[str, Found]] = {
    "a view set back": (
        VIEW.format(f"task_version = 2, last_event_id = '{an_id(2)}', state = 'NEEDS_REVIEW', result = NULL"),
        {("view_old", SEVERAL, an_id(3)), ("view_old", SEVERAL, an_id(4))},
    ),
    "a view set forward": (VIEW.format("task_version = 9"), {("view_wrong", SEVERAL, an_id(3))}),
    "another result": (VIEW.format("result = '[1.5]'"), {("view_wrong", SEVERAL, an_id(3))}),
    "another state": (VIEW.format("state = 'FAILED'"), {("view_wrong", SEVERAL, an_id(3))}),
    "another count": (VIEW.format("applied_events = 7"), {("count_wrong", SEVERAL, None)}),
    "a count of one": (VIEW.format("applied_events = 1"), {("count_wrong", SEVERAL, an_id(2))}),
    "no views": (
        "DELETE FROM receiver_task_views",
        {("view_missing", task, an_id(n)) for task, n in ((ONE, 1), (SEVERAL, 2), (SEVERAL, 3), (BIG, 5))},
    ),
    "a wrong mark": (EVENT.format("applied = 0", an_id(5)), {("applied_wrong", BIG, an_id(5))}),
    "an earlier event deleted": (
        f"DELETE FROM receiver_inbox WHERE event_id = '{an_id(2)}'",
        {("count_wrong", SEVERAL, None)},
    ),
}
LEFT: dict[str, tuple[str, Found]] = {
    "a flipped byte": (
        EVENT.format("event = REPLACE(event, '\"n\":1', '\"n\":3')", an_id(1)),
        {("event_changed", ONE, an_id(1))},
    ),
    "a flipped byte in a large event": (
        EVENT.format("event = REPLACE(event, 'xx\"', 'xy\"')", an_id(5)),
        {("event_changed", BIG, an_id(5))},
    ),
    "a last event deleted": (
        f"DELETE FROM receiver_inbox WHERE event_id = '{an_id(1)}'",
        {("event_missing", ONE, an_id(1))},
    ),
    "a foreign row": (
        f"INSERT INTO receiver_inbox VALUES ('{NAME}', '{QUEUE}', '{an_id(8)}', '{{}}', SHA2('{{}}', 256), 1, NOW())",
        {("event_foreign", None, an_id(8))},
    ),
    "a row under another id": (
        COPIED_EVENT,
        {("event_foreign", None, an_id(8))},
    ),
    "the event of another task": (
        f"UPDATE receiver_task_views SET last_event_id = '{an_id(5)}' WHERE task_id = '{ONE}'",
        {("event_missing", ONE, an_id(5)), ("version_twice", ONE, an_id(1))},
    ),
    "a foreign view": (
        COPIED_VIEW,
        {("event_missing", ONE, an_id(1))},
    ),
}


async def test_each_damage_is_found_and_repaired_from_the_inbox_if_it_has_what_is_needed(
    receiver: ReceiverDatabase,
) -> None:
    await fill(receiver)
    assert await found(receiver) == set()
    assert await mended(receiver) == (0, 0)
    good = await receiver.views()
    tables = ("receiver_inbox", "receiver_task_views")
    for table in tables:
        await receiver.sql(f"CREATE TABLE good_{table} AS SELECT * FROM {table}")
    for name, (damage, expected) in (REPAIRED | LEFT).items():
        await receiver.sql(damage)
        assert await found(receiver) == expected, name
        changed, left = await mended(receiver)
        if name in REPAIRED:
            assert changed > 0, name
            assert (left, await found(receiver)) == (0, set()), name
            if "deleted" not in name:
                assert [content(view) for view in await receiver.views()] == [content(view) for view in good], name
        else:
            assert (changed, await found(receiver)) == (0, expected), name
        for table in tables:
            await receiver.sql(f"TRUNCATE TABLE {table}")
            await receiver.sql(f"INSERT INTO {table} SELECT * FROM good_{table}")


def content(view: dict[str, object]) -> dict[str, object]:
    """A view without its times."""
    return {name: value for name, value in view.items() if not name.endswith("_at")}


async def test_one_task_is_rebuilt_alone(receiver: ReceiverDatabase) -> None:
    await fill(receiver)
    await receiver.sql("UPDATE receiver_task_views SET state = 'LOST'")
    assert await mended(receiver, task_id=ONE) == (1, 0)
    assert {task for _, task, _ in await found(receiver)} == {SEVERAL, BIG}


async def test_more_tasks_with_several_events_than_are_counted_at_a_time(receiver: ReceiverDatabase) -> None:
    store = receiver.store()
    for number in range(1, 7):
        for version in (1, 2):
            await store.apply(an_event(10 * number + version, task_id=an_id(number, kind="c"), version=version))
    assert await found(receiver, counted=1) == set()
    await receiver.sql(f"DELETE FROM receiver_inbox WHERE event_id IN ('{an_id(11)}', '{an_id(61)}')")
    expected: Found = {("count_wrong", an_id(number, kind="c"), None) for number in (1, 6)}
    assert await found(receiver, counted=1) == expected


DAMAGE = "UPDATE receiver_task_views SET task_version = task_version + 9, state = 'LOST' WHERE RIGHT(task_id, 1) < '8'"


@pytest.mark.long
async def test_running_receivers_cause_no_findings_and_a_rebuild_meanwhile_repairs_everything(
    receiver: ReceiverDatabase,
) -> None:
    """Events of one task come in any order, some at the same time, and both commands read again and again."""
    tasks, versions = 60, 6
    events = [
        an_event(versions * task + version, task_id=an_id(task, kind="c"), version=version + 1)
        for task in range(tasks)
        for version in range(versions)
    ]
    random.Random(1).shuffle(events)
    stores = [receiver.queue() for _ in range(8)]

    async def write(some: list[Event]) -> None:
        waiting = iter(some)

        async def one(queue) -> None:
            for event in waiting:
                await queue.apply(event)

        await asyncio.gather(*map(one, stores))

    async with asyncio.TaskGroup() as group:
        for start in (0, 60, 120):
            writing = group.create_task(write(events[start : start + 60]))
            while not writing.done():
                assert await found(receiver) == set()
        await receiver.sql(DAMAGE)
        await receiver.sql("DELETE FROM receiver_task_views WHERE RIGHT(task_id, 1) = '3'")
        assert await found(receiver) != set()
        writing = group.create_task(write(events[180:]))
        while not writing.done():
            await mended(receiver)

    assert (await mended(receiver))[1] == 0
    assert await found(receiver) == set()
    assert {(view["task_version"], view["state"]) for view in await receiver.views()} == {(versions, "SUCCEEDED")}
    assert len(await receiver.inbox()) == len(events)
