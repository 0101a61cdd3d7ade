"""COMMIT without an answer: the Store says that it does not know, and the same call made again finds out."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import pytest
from structlog.testing import capture_logs

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted, unconfirmed_behind
from receiver.core.inbox.outcome import Applied
from tests.support.database.lanes import BUDGET_S, PATIENT
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME, ReceiverDatabase
from tests.support.receiver.stores.querying_store import LookingStore
from tests.support.timeouts import timing_out, timing_out_if_silent
from tests.support.wire.events import QUEUE, an_event, an_id
from toxiproxy.common.faults import (
    Armed,
    CutAfterCommit,
    CutBeforeCommit,
    CutInHandshake,
    DarkLink,
    DelayCommitOk,
    DropCommitOk,
    End,
    Fault,
    HoldCommit,
    RefuseConnect,
    ReplaceCommitOk,
    SilentConnect,
)
from toxiproxy.common.journal import Point
from toxiproxy.mysql.proxy import MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


FIRST = Applied(applied=True, duplicate=False)
DUPLICATE = Applied(applied=True, duplicate=True)
SHORT_LOCKS = replace(PATIENT, row_lock_s=1)
"""For a store that meets a lock which is not released."""
HANG_S = 60.0
"""No single call of these tests may take this long."""


class Proxied:
    """A store behind a fault proxy; others of the same database go straight to MySQL."""

    def __init__(self, receiver: ReceiverDatabase, proxy: MySQLProxy, version: str) -> None:
        self.proxy = proxy
        # Settings, the check for the primary, the option for several statements and its trial, and the insert with the
        # upsert. OceanBase is first asked for its version.
        self._before_commit = 6 if "OceanBase" in version else 5
        self.dsn = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
        self._lane = receiver.lane(self.dsn, times=PATIENT)
        self.store = receiver.kind(self._lane, consumer_name=NAME, queue_id=QUEUE)

    @property
    def unconfirmed_commits(self) -> int:
        return self._lane.tally.unconfirmed

    async def unconfirmed(self, armed: Armed) -> CommitUnconfirmed:
        """Apply event 1 and get CommitUnconfirmed while the fault fires; the connection says nothing afterwards."""
        before = self.unconfirmed_commits
        async with asyncio.timeout(HANG_S), timing_out_if_silent(PATIENT.commit_s, armed):
            with pytest.raises(CommitUnconfirmed) as raised:
                await self.store.apply(an_event(1), budget_s=BUDGET_S)
        assert armed.fired
        assert self.unconfirmed_commits == before + 1
        self.assert_silent_since_commit(raised.value.connection_id)
        return raised.value

    def assert_silent_since_commit(self, thread_id: int) -> None:
        """The journal of that connection has nothing after its COMMIT, which a dark link does not even show."""
        number = self.proxy.connection_of(thread_id)
        commands = [entry.point for entry in self.proxy.journal.at(Point.COMMAND, Point.COMMIT, connection=number)]
        assert commands == [Point.COMMAND] * self._before_commit + ([] if self.proxy.dark else [Point.COMMIT])


@asynccontextmanager
async def proxied(receiver: ReceiverDatabase) -> AsyncIterator[Proxied]:
    (server,) = await receiver.sql("SELECT VERSION() AS version")
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        yield Proxied(receiver, proxy, server["version"])


@pytest.mark.usefixtures("every_path")
@pytest.mark.parametrize(
    "fault",
    [
        *(pytest.param(DropCommitOk(end), marks=pytest.mark.oceanbase if end is End.RST else ()) for end in End),
        # These end in the packet's header, after it, and before the last byte.
        *(DropCommitOk(End.RST, keep_bytes=count) for count in (1, 4, 10)),
        *(
            pytest.param(DropCommitOk(End.RST, keep_bytes=count), marks=pytest.mark.long)
            for count in (2, 3, *range(5, 10))
        ),
        DropCommitOk(End.FIN, keep_bytes=5),
        DropCommitOk(End.SILENCE, keep_bytes=7),
        ReplaceCommitOk(1180),
        ReplaceCommitOk(1598),
    ],
    ids=lambda fault: f"{fault.name}-{getattr(fault, 'end', '')}-{getattr(fault, 'keep_bytes', fault)}"[:48],
)
async def test_a_commit_whose_ok_is_lost_is_unconfirmed_visible_and_then_a_duplicate(
    receiver: ReceiverDatabase, fault: Fault
) -> None:
    async with proxied(receiver) as behind:
        armed = behind.proxy.arm(fault)
        await behind.unconfirmed(armed)
        assert list(await receiver.applied_flags()) == [an_id(1)]
        before = await receiver.views()
        assert await receiver.store().apply(an_event(1)) == DUPLICATE
        assert await behind.store.apply(an_event(1)) == DUPLICATE
        assert await receiver.views() == before
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.oceanbase
@pytest.mark.parametrize(
    ("fault", "then"),
    [(DropCommitOk(End.RST), DUPLICATE), (ReplaceCommitOk(1180), DUPLICATE), (CutBeforeCommit(End.FIN), FIRST)],
    ids=["ok-lost", "error-instead", "never-sent"],
)
async def test_a_commit_lost_under_eight_events_has_eight_right_answers_afterwards(
    receiver: ReceiverDatabase, fault: Fault, then: Applied
) -> None:
    events = [an_event(number, task_id=an_id(number, kind="c")) for number in range(8)]
    async with proxied(receiver) as behind:
        armed = behind.proxy.arm(fault)
        queue = receiver.queue(dsn=behind.dsn, times=PATIENT, budget_s=BUDGET_S)
        with capture_logs() as lines:
            assert await asyncio.gather(*map(queue.apply, events)) == [then] * 8
        assert armed.fired
    doubted = [line["event_id"] for line in lines if line["event"] == "commit unconfirmed"]
    assert (doubted, queue.health.in_doubt, queue.tally.groups) == ([one.event_id for one in events], {}, 2)
    assert len(await receiver.inbox()) == 8
    assert [view["applied_events"] for view in await receiver.views()] == [1] * 8


@pytest.mark.oceanbase
@pytest.mark.usefixtures("every_path")
@pytest.mark.parametrize("end", [End.FIN, End.RST])
async def test_a_commit_that_never_reached_mysql_is_unconfirmed_as_well_and_then_applied(
    receiver: ReceiverDatabase, end: End
) -> None:
    async with proxied(receiver) as behind:
        armed = behind.proxy.arm(CutBeforeCommit(end))
        error = await behind.unconfirmed(armed)
        # By nothing in it can the caller tell this from a lost answer.
        assert (error.errno, error.kind) == (2013, Kind.UNCONFIRMED)
        assert await receiver.inbox() == []
        assert await receiver.store().apply(an_event(1)) == FIRST
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.usefixtures("every_path")
async def test_a_commit_cut_right_after_it_was_sent_is_applied_once_whichever_way_it_went(
    receiver: ReceiverDatabase,
) -> None:
    async with proxied(receiver) as behind:
        await behind.unconfirmed(behind.proxy.arm(CutAfterCommit()))
        assert await receiver.store().apply(an_event(1)) in {FIRST, DUPLICATE}
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.oceanbase
@pytest.mark.usefixtures("every_path")
async def test_while_a_commit_is_held_reconciling_waits_for_it_and_finds_the_duplicate(
    receiver: ReceiverDatabase,
) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(HoldCommit(release))
        await behind.unconfirmed(armed)
        async with asyncio.timeout(HANG_S), asyncio.TaskGroup() as group:
            reconciling = group.create_task(receiver.store(times=PATIENT).apply(an_event(1), budget_s=BUDGET_S))
            await receiver.until_waiting(1)
            assert not reconciling.done()
            release.set()
        assert reconciling.result() == DUPLICATE
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.oceanbase
@pytest.mark.long
@pytest.mark.usefixtures("every_path")
async def test_a_commit_held_longer_than_the_lock_wait_stays_undecided_until_it_arrives(
    receiver: ReceiverDatabase,
) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(HoldCommit(release))
        await behind.unconfirmed(armed)
        second = receiver.store(times=SHORT_LOCKS)
        for _ in range(2):
            with pytest.raises(NotCommitted) as raised:
                await second.apply(an_event(1))
            assert (raised.value.errno, raised.value.kind) == (1205, Kind.RETRY)
        assert await receiver.inbox() == []
        release.set()
        await armed.wait_finished(HANG_S)
        assert await second.apply(an_event(1)) == DUPLICATE
        assert (await receiver.view())["applied_events"] == 1


async def test_looking_for_the_row_answers_wrongly_where_trying_again_answers_rightly(
    receiver: ReceiverDatabase,
) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(HoldCommit(release))
        lane = receiver.lane(behind.dsn, times=PATIENT)
        looking = LookingStore(lane, consumer_name=NAME, queue_id=QUEUE, looking=receiver.lane())
        looking.apply = partial(looking.apply, budget_s=BUDGET_S)
        async with timing_out(PATIENT.commit_s, after=armed):
            assert await looking.apply_and_look(an_event(1)) is None  # "it was rolled back"
        release.set()
        await armed.wait_finished(HANG_S)
        assert list(await receiver.applied_flags()) == [an_id(1)]  # it was not
        assert await receiver.store().apply(an_event(1)) == DUPLICATE


@pytest.mark.usefixtures("every_path")
async def test_an_ok_that_comes_too_late_is_read_by_nobody(receiver: ReceiverDatabase) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(DelayCommitOk(release))
        error = await behind.unconfirmed(armed)
        assert await behind.store.apply(an_event(1)) == DUPLICATE
        release.set()
        await armed.wait_finished(HANG_S)
        behind.assert_silent_since_commit(error.connection_id)
        assert await behind.store.apply(an_event(2, version=2)) == FIRST


@pytest.mark.parametrize("fault", [HoldCommit, DelayCommitOk])
async def test_a_task_cancelled_inside_commit_leaves_it_unconfirmed_and_its_connection_unused(
    receiver: ReceiverDatabase, fault: type[HoldCommit] | type[DelayCommitOk]
) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(fault(release))
        task = asyncio.create_task(behind.store.apply(an_event(1), budget_s=BUDGET_S))
        entry = await armed.wait(HANG_S)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert behind.unconfirmed_commits == 1
        assert entry.thread_id is not None
        release.set()
        await armed.wait_finished(HANG_S)
        assert await behind.store.apply(an_event(1)) == DUPLICATE
        behind.assert_silent_since_commit(entry.thread_id)
        assert behind.unconfirmed_commits == 1


async def test_a_cancellation_before_commit_leaves_nothing_and_nothing_in_doubt(receiver: ReceiverDatabase) -> None:
    store = receiver.store(times=PATIENT)
    await store.apply(an_event(1, version=1))
    async with receiver.locked_views():
        task = asyncio.create_task(store.apply(an_event(2, version=2)))
        await receiver.until_waiting(1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError) as cancelled:
            await task
        assert unconfirmed_behind(cancelled.value) is None
    assert list(await receiver.applied_flags()) == [an_id(1)]
    assert await store.apply(an_event(2, version=2)) == FIRST


@pytest.mark.usefixtures("every_path")
@pytest.mark.parametrize("after_statement", [0, 1])
async def test_a_link_that_goes_dark_before_commit_ends_in_not_committed_and_never_hangs(
    receiver: ReceiverDatabase, after_statement: int
) -> None:
    async with proxied(receiver) as behind:
        armed = behind.proxy.arm(DarkLink(after_statement))
        async with timing_out(PATIENT.statement_s if after_statement else PATIENT.connect_s, after=armed):
            with pytest.raises(NotCommitted) as raised:
                await behind.store.apply(an_event(1), budget_s=BUDGET_S)
        assert raised.value.kind is Kind.RECONNECT
        assert behind.unconfirmed_commits == 0
        behind.proxy.heal()
        await _forget_sessions(receiver)
        assert await behind.store.apply(an_event(1)) == FIRST
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.long
@pytest.mark.usefixtures("every_path")
@pytest.mark.parametrize("fault", [DarkLink(2), CutBeforeCommit(End.SILENCE)], ids=["link", "commit"])
async def test_a_commit_into_the_dark_is_unconfirmed_and_decided_once_the_server_forgets_the_session(
    receiver: ReceiverDatabase, fault: Fault
) -> None:
    async with proxied(receiver) as behind:
        await behind.unconfirmed(behind.proxy.arm(fault))
        behind.proxy.heal()
        # The lost session still holds its row locks: at first every answer is "still in doubt".
        with pytest.raises(NotCommitted) as raised:
            await receiver.store(dsn=behind.dsn, times=SHORT_LOCKS).apply(an_event(1))
        assert raised.value.errno == 1205
        await _forget_sessions(receiver)
        assert await behind.store.apply(an_event(1)) == FIRST
        assert (await receiver.view())["applied_events"] == 1


@pytest.mark.usefixtures("every_path")
async def test_reconciling_that_is_cut_itself_decides_nothing_until_it_gets_through(receiver: ReceiverDatabase) -> None:
    async with proxied(receiver) as behind:
        await behind.unconfirmed(behind.proxy.arm(DropCommitOk()))
        for fault in (RefuseConnect(), SilentConnect(), CutInHandshake("login")):
            armed = behind.proxy.arm(fault)
            async with asyncio.timeout(HANG_S), timing_out_if_silent(PATIENT.connect_s, armed):
                with pytest.raises(NotCommitted) as raised:
                    await behind.store.apply(an_event(1), budget_s=BUDGET_S)
            assert armed.fired
            assert raised.value.kind is Kind.RECONNECT
        assert await behind.store.apply(an_event(1)) == DUPLICATE
        assert behind.unconfirmed_commits == 1


@pytest.mark.usefixtures("every_path")
async def test_commits_of_other_lanes_pass_while_one_is_lost(receiver: ReceiverDatabase) -> None:
    async with proxied(receiver) as behind:
        release = asyncio.Event()
        armed = behind.proxy.arm(HoldCommit(release))
        held = asyncio.create_task(behind.store.apply(an_event(1), budget_s=BUDGET_S))
        await armed.wait(HANG_S)
        other = receiver.store(dsn=behind.dsn)
        assert await other.apply(an_event(2, task_id=an_id(2, kind="c"))) == FIRST
        release.set()
        assert await held == FIRST


async def _forget_sessions(receiver: ReceiverDatabase) -> None:
    """End the sessions that hold locks, as the server does after `wait_timeout`; see test_lane_dark_links.py."""
    holders = (
        "SELECT DISTINCT processlist_id AS id FROM performance_schema.data_locks"
        " JOIN performance_schema.threads USING (thread_id) WHERE object_schema = DATABASE()"
    )
    for holder in await receiver.sql(holders):
        await receiver.sql("KILL CONNECTION %s", holder["id"])
    await eventually(lambda: receiver.sql(holders), lambda rows: not rows)
