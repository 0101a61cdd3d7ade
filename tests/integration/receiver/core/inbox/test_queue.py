"""Events in one transaction: what a group costs, what it looks up first, and whom it leaves alone."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.runtime import lease_clock
from receiver import Router
from receiver.core.inbox.decision import Acknowledge
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import Applied, EventConflict, VersionConflict
from tests.support.database.admin import session
from tests.support.receiver.fixtures.database import PATIENT
from tests.support.wire.events import an_event, an_id
from toxiproxy.mysql.proxy import MySQLProxy

if TYPE_CHECKING:
    from orbit.mysql.times import LaneTimes
    from orbit.protocol.events.event import Event
    from tests.support.receiver.fixtures.database import Queue, ReceiverDatabase

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]

FIRST = Applied(applied=True, duplicate=False)
KNOWN = Applied(applied=True, duplicate=True)
SIZE = 8


def grouped(receiver: ReceiverDatabase, proxy: MySQLProxy | None = None, times: LaneTimes = PATIENT) -> Queue:
    dsn = receiver.dsns.run if proxy is None else receiver.dsns.run.with_host("127.0.0.1", proxy.port)
    return receiver.queue(dsn=dsn, times=times, budget_s=60)


def events(start: int, count: int = SIZE, *, version: int = 1) -> list[Event]:
    """Events of tasks of their own, in the wrong order of their keys."""
    return [
        an_event(number, version=version, task_id=an_id(9_999 - number, kind="c"))
        for number in range(start + count - 1, start - 1, -1)
    ]


async def apply_all(store: Queue, given: list[Event]) -> list[Applied]:
    return await asyncio.gather(*(store.apply(event) for event in given))


async def decide_set(queue, given, **lease):
    entries = [Entry(event=one, deadline=lease_clock.now() + 600, **lease) for one in given]
    decisions = {one: decision async for decision, decided in queue.put(entries) for one in decided}
    return [decisions[one] for one in entries]


async def apply_set(queue, given):
    return [one.applied if isinstance(one, Acknowledge) else one.error for one in await decide_set(queue, given)]


async def test_a_set_is_one_transaction_also_with_known_stale_and_conflicting_events(receiver):
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        store = grouped(receiver, proxy)
        first = events(0, 200, version=2)
        assert await apply_set(store, first) == [FIRST] * 200
        await store.apply(first[0])  # opens the connection for queries
        odd = [
            first[0],
            an_event(900, version=1, task_id=first[1].task_id),
            an_event(901, version=2, task_id=first[2].task_id),
            *events(0, 1, version=3),
        ]
        before = proxy.round_trips()
        known, stale, version, content, *rest = await apply_set(store, [*odd, *events(200, 200)])
        assert proxy.round_trips() - before < 20
    assert (known, stale.outcome, type(version), type(content)) == (KNOWN, "stale", VersionConflict, EventConflict)
    assert rest == [FIRST] * 200
    assert (len(await receiver.inbox()), len({row["accepted_at"] for row in await receiver.inbox()})) == (401, 2)
    assert sum(view["applied_events"] for view in await receiver.views()) == 400


async def test_an_event_that_the_database_refuses_is_found_by_halving(receiver):
    store, given = grouped(receiver), events(0, 256)
    await receiver.sql(f"ALTER TABLE receiver_inbox ADD CHECK (event_id <> '{given[77].event_id}')")
    verdicts = await apply_set(store, given)
    assert verdicts.pop(77).errno == 3819
    assert verdicts == [FIRST] * 255
    assert store.tally.groups < 30


async def test_events_of_one_task_are_applied_in_the_order_in_which_they_came(receiver: ReceiverDatabase) -> None:
    store = grouped(receiver)
    given = [
        an_event(10 * version + task, version=version, task_id=an_id(task, kind="c"))
        for version in range(1, 9)
        for task in range(4)
    ]
    assert await apply_all(store, given) == [FIRST] * len(given)
    assert store.tally.alone_after_group == 0
    assert [(view["task_version"], view["applied_events"]) for view in await receiver.views()] == [(8, 8)] * 4


async def test_a_locked_view_holds_up_its_own_event_and_no_neighbour_for_good(receiver: ReceiverDatabase) -> None:
    store = grouped(receiver, times=replace(PATIENT, row_lock_s=1))
    (locked,) = events(0, 1)
    await store.apply(locked)
    async with receiver.locked_views():
        newer = an_event(50, version=2, task_id=locked.task_id)
        released, *others = await decide_set(store, [newer, *events(10)], attempt=1, epoch=1)
    assert others == [Acknowledge(FIRST)] * SIZE
    assert (released.error.errno, released.uses_attempt, released.delay_s) == (1205, False, 1)
    assert await store.apply(newer) == FIRST


@pytest.mark.long
async def test_a_slow_function_is_not_taken_for_a_blocked_one_after_another_was_stuck(receiver):
    results = Router()
    results.ignore("quick")

    @results.on("slow")
    async def slow(transaction, event):
        await asyncio.sleep(0.5)

    @results.on("locked")
    async def locked(transaction, event):
        await transaction.execute("UPDATE hot SET id = id WHERE id = 1")

    def of(handler, number):
        return an_event(number, task_id=an_id(number, kind="c"), handler=handler)

    await receiver.sql("CREATE TABLE hot (id INT PRIMARY KEY) SELECT 1 AS id")
    queue = receiver.queue(results, budget_s=60)
    await queue.apply(of("slow", 1))
    await queue.apply(of("quick", 2))
    async with session(receiver.dsns.admin) as application:
        await application.sql("BEGIN")
        await application.sql("SELECT * FROM hot FOR UPDATE")
        blocked, behind = await decide_set(queue, [of("locked", 3), of("slow", 4)], attempt=1, epoch=1)
    assert blocked.error.errno == LOCK_WAIT_TIMEOUT
    assert behind == Acknowledge(FIRST)
