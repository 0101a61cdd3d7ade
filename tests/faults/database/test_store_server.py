"""The Store while its MySQL dies, hangs, or has a disk that is full or broken. In the end, each event counts once."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec
import pytest

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, Kind, NotCommitted
from orbit.protocol.events.event import Event
from receiver.core.inbox.outcome import Applied
from tests.support.database.held_flush import BINARY_LOG, REDO_LOG, HeldFlush, held_flush
from tests.support.database.lanes import BUDGET_S, PATIENT, stuck
from tests.support.database.servers import new_receiver
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.database import ReceiverDatabase, receiver_database
from tests.support.timeouts import time_out
from tests.support.wire.events import an_event, an_id, event_bytes
from toxiproxy.common.faults import HoldCommit
from toxiproxy.mysql.proxy import MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.sandbox.mysql.server import Control
    from receiver.core.inbox.store import Store

pytestmark = pytest.mark.long

FIRST = Applied(applied=True, duplicate=False)
DUPLICATE = Applied(applied=True, duplicate=True)
DECIDED_S = 60.0


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HeldFlush]:
    """One server for this file. Each test leaves it running."""
    with held_flush(tmp_path_factory.mktemp("disk")) as made:
        yield made


@pytest.fixture
def control(disk: HeldFlush) -> Control:
    assert disk.server.control is not None
    return disk.server.control


@pytest.fixture
async def receiver(disk: HeldFlush) -> AsyncIterator[ReceiverDatabase]:
    async with receiver_database(await new_receiver(disk.server)) as made:
        yield made


async def decided(store: Store, event: Event) -> Applied:
    """Apply an event until its outcome is known, as the receiver does."""
    async with asyncio.timeout(DECIDED_S):
        while True:
            try:
                return await store.apply(event)
            except DatabaseError:
                await asyncio.sleep(0.05)


@pytest.mark.parametrize(
    ("files", "errno", "then"),
    [(BINARY_LOG, 1598, DUPLICATE), (REDO_LOG, 2013, FIRST)],
    ids=["binary log", "redo log"],
)
async def test_a_flush_that_fails_at_commit_ends_the_server_and_leaves_the_commit_unconfirmed(
    disk: HeldFlush, control: Control, receiver: ReceiverDatabase, files: str, errno: int, then: Applied
) -> None:
    """The error for the binary log looks like a refusal, but the row is there after the restart."""
    store = receiver.store(times=PATIENT)
    await store.apply(an_event(1, version=1))
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        # The disk breaks when COMMIT is on its way. Before that, a flush in the background could end the server.
        release = asyncio.Event()
        armed = proxy.arm(HoldCommit(release))
        behind = receiver.store(dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port), times=PATIENT)
        committing = asyncio.create_task(behind.apply(an_event(2, version=2), budget_s=BUDGET_S))
        await armed.wait(DECIDED_S)
        with disk.broken(files):
            release.set()
            with pytest.raises(CommitUnconfirmed) as raised:
                await committing
            await disk.held()
            await asyncio.to_thread(control.stop)  # it is about to end by itself
    await asyncio.to_thread(control.start)
    assert raised.value.errno == errno
    assert await decided(store, an_event(2, version=2)) == then
    assert (await receiver.view())["applied_events"] == 2


async def test_a_full_disk_at_the_insert_stores_nothing_and_the_event_is_stored_once_there_is_room(
    disk: HeldFlush, receiver: ReceiverDatabase
) -> None:
    large = Event.parse(event_bytes(1, result=msgspec.Raw(b'"' + b"x" * 250_000 + b'"')))
    store = receiver.store(times=PATIENT)
    with disk.full("/receiver_inbox.ibd"):
        with pytest.raises(NotCommitted) as raised:
            await store.apply(large)
        await disk.held()
        assert (raised.value.errno, raised.value.kind) == (1114, Kind.BACK_OFF)
        assert await receiver.inbox() == await receiver.views() == []
    assert await store.apply(large) == FIRST


async def test_a_full_disk_at_commit_leaves_it_in_doubt_until_there_is_room(
    disk: HeldFlush, receiver: ReceiverDatabase
) -> None:
    store = receiver.store(times=replace(PATIENT, row_lock_s=1))
    with disk.full(BINARY_LOG):
        committing = asyncio.create_task(store.apply(an_event(1), budget_s=BUDGET_S))
        await disk.held()
        await time_out(PATIENT.commit_s)
        with pytest.raises(CommitUnconfirmed):
            await committing
        assert await receiver.inbox() == []  # this proves nothing
        with pytest.raises(NotCommitted) as raised:
            await store.apply(an_event(1))
        assert raised.value.errno == 1205
    assert await decided(store, an_event(1)) == DUPLICATE
    assert (await receiver.view())["applied_events"] == 1


async def test_a_server_that_hangs_ends_no_call_late_and_has_committed_when_it_wakes(
    control: Control, disk: HeldFlush, receiver: ReceiverDatabase
) -> None:
    store = receiver.store(times=PATIENT)
    with disk.holding(BINARY_LOG):
        committing = asyncio.create_task(store.apply(an_event(1), budget_s=BUDGET_S))
        await disk.held()
        control.pause()
    try:
        await time_out(PATIENT.commit_s)
        with pytest.raises(CommitUnconfirmed):
            await committing
        async with stuck(PATIENT.connect_s):
            with pytest.raises(NotCommitted, match="no answer in time"):
                await store.apply(an_event(1), budget_s=BUDGET_S)
    finally:
        control.resume()
    assert await decided(store, an_event(1)) == DUPLICATE
    assert (await receiver.view())["applied_events"] == 1


@pytest.mark.parametrize(("way", "times"), [("kill", 3), ("stop", 1)], ids=["killed three times", "restarted"])
async def test_a_server_that_ends_under_load_loses_nothing_and_doubles_nothing(
    control: Control, receiver: ReceiverDatabase, way: str, times: int
) -> None:
    confirmed: list[str] = []
    over = False

    async def apply(number: int) -> int:
        """Apply events of one task, one after the other, until the server is up for good. Return how many."""
        store, count = receiver.store(times=PATIENT), 0
        while not over:
            count += 1
            event = an_event(number * 100_000 + count, version=count, task_id=an_id(number, kind="c"))
            assert (await decided(store, event)).applied
            confirmed.append(event.event_id)
        return count

    working = [asyncio.create_task(apply(number)) for number in range(6)]
    for _ in range(times):
        goal = len(confirmed) + 20
        await until(lambda goal=goal: len(confirmed) >= goal)
        await asyncio.to_thread(getattr(control, way))
        await asyncio.to_thread(control.start)
    over = True
    counts = await asyncio.gather(*working)
    assert sorted(confirmed) == [row["event_id"] for row in await receiver.inbox()]
    assert [view["applied_events"] for view in await receiver.views()] == counts
