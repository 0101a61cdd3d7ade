"""The COMMITs behind workers' commands, claims and the sweeper, whose answers are lost or which are lost themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import pytest
from msgspec import Raw

from orbit.mysql.errors import CommitUnconfirmed
from orbit.mysql.pool import LanePool
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import CommandResult, Disposition, Outcome
from orbit.server.platform import Platform
from orbit.server.services.tasks import submit
from orbit.server.services.workers import new_tasks
from orbit.server.services.workers.assignments import Claimed
from orbit.server.services.workers.worker_state import look
from orbit.server.wake import Wake
from tests.support.database import admin
from tests.support.database.lanes import BUDGET_S, PATIENT
from tests.support.platform.handoff import idle
from tests.support.platform.workshop import Workshop
from tests.support.processes.waiting import DEADLINE_S, eventually
from tests.support.timeouts import timing_out_if_silent
from tests.support.wire.worker_client import TEXT
from toxiproxy import CutAfterCommit, CutBeforeCommit, DropCommitOk, End, HoldCommit, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.attempt import Attempt
    from tests.support.platform.workshop import Hand
    from toxiproxy.common.faults import Fault

pytestmark = pytest.mark.oceanbase

RETRIES = {"max_attempts": 3, "initial_delay_ms": 1, "max_delay_ms": 1}
FAULTS: dict[str, Callable[[], Fault]] = {
    "the OK is lost": lambda: DropCommitOk(End.RST),
    "the link goes dark after COMMIT": lambda: DropCommitOk(End.SILENCE),
    "COMMIT is lost": lambda: CutBeforeCommit(End.RST),
    "the client is cut off": lambda: CutAfterCommit(End.RST),
}
BOTH_WAYS = pytest.mark.parametrize("fault", [DropCommitOk, CutBeforeCommit])
EVERY = pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS.keys())


@asynccontextmanager
async def proxied(platform_dsn: DSN) -> AsyncIterator[tuple[MySQLProxy, Workshop]]:
    """A queue of the test's own, seen through a node whose every connection goes through a proxy."""
    async with MySQLProxy(*platform_dsn.hosts[0]) as proxy:
        pool = LanePool(platform_dsn.with_host("127.0.0.1", proxy.port), 2, PATIENT, name="proxied")
        platform = Platform(pool, Wake(), Limits(transaction_s=BUDGET_S))
        try:
            yield proxy, await Workshop.open(platform, platform_dsn)
        finally:
            await pool.close()


@BOTH_WAYS
@pytest.mark.parametrize("operation", ["start", "renew", "finish"])
async def test_a_command_whose_commit_is_not_confirmed_is_settled_by_its_message(
    platform_dsn: DSN, operation: str, fault: Callable[[], Fault]
) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        task_id = await shop.submit(retry=RETRIES)
        hand = await shop.hire()
        attempt = await (hand.take() if operation == "start" else hand.run())
        before, message_id = (await shop.task(task_id))["version"], new_id()
        armed = proxy.arm(fault())

        with pytest.raises(CommitUnconfirmed):
            await send(hand, operation, attempt, message_id)
        assert armed.fired
        settled = await send(hand, operation, attempt, message_id)
        again = await send(hand, operation, attempt, message_id)

        assert settled.disposition is Disposition.APPLIED
        assert again.receipt == settled.receipt
        grew = 0 if operation == "renew" else 1
        assert (await shop.task(task_id))["version"] == settled.receipt.task_version == before + grew
        assert len(await shop.events(task_id)) == before + grew
        # One receipt a message, and no evidence of a report that was made twice.
        receipts = await shop.table("worker_receipts", attempt_id=attempt.attempt_id, message_id=message_id)
        assert len(receipts) == 1
        assert await shop.table("evidence", attempt_id=attempt.attempt_id) == []


@pytest.mark.parametrize(
    ("operation", "fault"),
    [*zip(("start", "renew", "finish", "finish"), FAULTS.values(), strict=True)],
    ids=FAULTS.keys(),
)
async def test_a_commit_that_is_lost_under_a_group_is_settled_by_each_of_its_messages(
    platform_dsn: DSN, operation: str, fault: Callable[[], Fault]
) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        hand = await shop.hire()
        attempts = []
        for _ in range(8):
            await shop.submit(retry=RETRIES)
            attempts.append(await (hand.take() if operation == "start" else hand.run()))
        messages = [(attempt, new_id()) for attempt in attempts]
        commits = shop.platform.commits.tally
        groups, armed = commits.groups, proxy.arm(fault())

        async def send_all() -> list[CommandResult | BaseException]:
            said = (send(hand, operation, attempt, message_id) for attempt, message_id in messages)
            return await asyncio.gather(*said, return_exceptions=True)

        async with timing_out_if_silent(PATIENT.commit_s, armed):
            lost = await send_all()
        assert armed.fired
        assert [type(one) for one in lost] == [CommitUnconfirmed] * 8
        assert (commits.groups - groups, commits.largest) == (1, 8)

        settled = await send_all()
        again = await send_all()
        for attempt, one, other in zip(attempts, settled, again, strict=True):
            assert isinstance(one, CommandResult)
            assert isinstance(other, CommandResult)
            assert (one.disposition, other.receipt) == (Disposition.APPLIED, one.receipt)
            assert one.receipt.attempt_id == attempt.attempt_id
            version = {"start": 3, "renew": 3, "finish": 4}[operation]
            assert (await shop.task(attempt.task_id))["version"] == version
            assert len(await shop.events(attempt.task_id)) == version


@EVERY
async def test_a_claim_under_a_lost_commit_gives_out_no_more_than_the_worker_can_take(
    platform_dsn: DSN, fault: Callable[[], Fault]
) -> None:
    """The worker ends a task and gets the next one in the same transaction. It has room for one."""
    async with proxied(platform_dsn) as (proxy, shop):
        hand = await shop.hire(capacity=1)
        await shop.submit(retry=RETRIES)
        attempt, message_id = await hand.run(), new_id()
        for _ in range(3):
            await shop.submit(retry=RETRIES)
        known = await hand.look()
        armed = proxy.arm(fault())

        async with timing_out_if_silent(PATIENT.commit_s, armed):
            lost, claimed = await asyncio.gather(
                hand.finish(attempt, message_id=message_id), hand.ask_in_group(known), return_exceptions=True
            )

        assert armed.fired
        assert isinstance(lost, CommitUnconfirmed)
        assert isinstance(claimed, Claimed)
        assert (claimed.assignments, claimed.unconfirmed) == ((), True)
        # This look waits for a COMMIT that is still in progress, so it sees what the claim has made.
        after = await look(shop.platform, hand.session, after_claims=True)
        assert len(after.held) == 1
        settled = await hand.finish(attempt, message_id=message_id)
        assert settled.disposition is Disposition.APPLIED
        given = await hand.again() + list((await hand.ask_in_group(await hand.look())).assignments)
        assert len(given) == 1
        await hand.start(given[0].attempt)


@EVERY
async def test_a_task_that_is_assigned_as_it_is_accepted_survives_a_lost_commit(
    platform_dsn: DSN, fault: Callable[[], Fault]
) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        hand = await shop.hire(capacity=1)
        armed = proxy.arm(fault())

        async with idle(hand) as handed, timing_out_if_silent(PATIENT.commit_s, armed):
            with pytest.raises(CommitUnconfirmed):
                await shop.submit(key="order-1")

        assert armed.fired
        assert [confirmed for _, confirmed in handed] == [False]
        # This look waits for a COMMIT that is still in progress, so it sees the attempt if there is one.
        after = await look(shop.platform, hand.session, after_claims=True)
        task_id = await shop.submit(key="order-1")
        given = await hand.again() + await hand.claim()
        assert [one.task.task_id for one in given] == [task_id]
        assert len(after.held) <= 1
        await hand.start(given[0].attempt)
        assert len(await shop.attempts(task_id)) == 1


async def test_a_recall_waits_for_the_commit_of_its_submission(platform_dsn: DSN) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        hand, release, message_id = await shop.hire(), asyncio.Event(), new_id()
        request = SubmitTask(queue_id=shop.queue_id, payload=Raw(b"1"), **TEXT.to_body())
        armed = proxy.arm(HoldCommit(release))
        async with idle(hand), timing_out_if_silent(PATIENT.commit_s, armed):
            submitter = new_tasks.Submitter(
                shop.platform.handoff.first(new_tasks.kind_of(shop.queue_id, TEXT)), message_id
            )
            with pytest.raises(CommitUnconfirmed):
                await submit.submit(shop.platform, shop.caller, "one", submit.check(request, 1, Limits()), submitter)

        recalling = asyncio.create_task(new_tasks.recall(shop.platform, hand.session, message_id))
        waits = "SELECT 1 FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE %s"
        await eventually(lambda: admin.sql(platform_dsn, waits, "%FOR UPDATE"), lambda rows: rows or recalling.done())
        release.set()

        started = await recalling
        assert started is not None
        assert (await hand.renew(started.attempt)).lease.active


async def send(hand: Hand, operation: str, attempt: Attempt, message_id: str) -> CommandResult:
    """The same command each time."""
    if operation == "finish":
        return await hand.finish(attempt, Outcome.FAILED, message_id, result="1", retryable=True)
    return await (hand.start if operation == "start" else hand.renew)(attempt, message_id)


@EVERY
async def test_a_claim_whose_commit_is_not_confirmed_gives_out_what_it_made(
    platform_dsn: DSN, fault: Callable[[], Fault]
) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        ids = sorted([await shop.submit() for _ in range(3)])
        hand = await shop.hire()
        armed = proxy.arm(fault())

        async with timing_out_if_silent(PATIENT.commit_s, armed):
            assert await hand.claim() == []

        assert armed.fired
        # What was made all the same, perhaps only in a moment, is what the worker does not know of yet.
        given: dict[str, Assignment] = {}
        async with asyncio.timeout(20):
            while sorted(given) != ids:
                given |= {one.task.task_id: one for one in await hand.again() + await hand.claim()}
        # Nothing was claimed twice.
        for one in given.values():
            assert (await shop.task(one.task.task_id))["attempt_count"] == 1
            await hand.start(one.attempt)


@BOTH_WAYS
async def test_an_ending_whose_commit_is_not_confirmed_is_made_once(
    platform_dsn: DSN, fault: Callable[[], Fault]
) -> None:
    async with proxied(platform_dsn) as (proxy, shop):
        task_id = await shop.submit(retry=RETRIES)
        hand = await shop.hire()
        await hand.take()
        await shop.lapse(task_id)
        armed = proxy.arm(fault())

        with pytest.raises(CommitUnconfirmed):
            await shop.sweep()
        # A sweep passes over rows that the lost session still locks.
        lost = await armed.wait(DEADLINE_S)
        session = "SELECT 1 FROM information_schema.processlist WHERE id = %s"
        await eventually(lambda: admin.sql(platform_dsn, session, lost.thread_id), lambda rows: not rows)
        await shop.sweep()

        assert (await shop.task(task_id))["state"] == "WAITING"
        assert len(await shop.events(task_id)) == 3
