"""The COMMITs behind workers' commands, claims and the sweeper, whose answers are lost or which are lost themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.errors import CommitUnconfirmed
from orbit.mysql.pool import LanePool
from orbit.mysql.times import LaneTimes
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import CommandResult, Disposition, Outcome
from orbit.server.platform import Platform
from orbit.server.services.workers.assignments import Claimed
from orbit.server.services.workers.situation import look
from orbit.server.wake import Wake
from tests.support.platform.databases import fresh_platform
from tests.support.platform.handoff import idle
from tests.support.platform.workshop import Workshop
from toxiproxy import CutAfterCommit, CutBeforeCommit, DropCommitOk, End, MySQLProxy

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.attempt import Attempt
    from orbit.sandbox import MySQLServer
    from tests.support.platform.workshop import Hand
    from toxiproxy.common.faults import Fault

RETRIES = {"max_attempts": 3, "initial_delay_ms": 1, "max_delay_ms": 1}
# The COMMITs of the set-up have this limit too, and on a busy disk one can take more than half a second.
IMPATIENT = LaneTimes(statement_s=1.5, commit_s=1.5, row_lock_s=1)
FAULTS: dict[str, Callable[[], Fault]] = {
    "the OK is lost": lambda: DropCommitOk(End.RST),
    "the link goes dark after COMMIT": lambda: DropCommitOk(End.SILENCE),
    "COMMIT is lost": lambda: CutBeforeCommit(End.RST),
    "the client is cut off": lambda: CutAfterCommit(End.RST),
}
EVERY = pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS.keys())


@pytest.fixture(scope="module")
def dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """A platform without any node but the test's own."""
    with fresh_platform(mysql) as fresh:
        yield fresh


@asynccontextmanager
async def proxied(dsn: DSN) -> AsyncIterator[tuple[MySQLProxy, Workshop]]:
    """A queue of the test's own, seen through a node whose every connection goes through a proxy."""
    async with MySQLProxy(*dsn.hosts[0]) as proxy:
        pool = LanePool(dsn.with_host("127.0.0.1", proxy.port), 2, IMPATIENT, name="proxied")
        platform = Platform(pool, Wake(), Limits(transaction_s=2.5))
        try:
            yield proxy, await Workshop.open(platform, dsn)
        finally:
            await pool.close()


@pytest.mark.long
@EVERY
@pytest.mark.parametrize("operation", ["start", "renew", "finish"])
async def test_a_command_whose_commit_is_not_confirmed_is_settled_by_its_message(
    dsn: DSN, operation: str, fault: Callable[[], Fault]
) -> None:
    async with proxied(dsn) as (proxy, shop):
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


@EVERY
@pytest.mark.parametrize("operation", ["start", "renew", "finish"])
async def test_a_commit_that_is_lost_under_a_group_is_settled_by_each_of_its_messages(
    dsn: DSN, operation: str, fault: Callable[[], Fault]
) -> None:
    async with proxied(dsn) as (proxy, shop):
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
    dsn: DSN, fault: Callable[[], Fault]
) -> None:
    """The worker ends a task and gets the next one in the same transaction. It has room for one."""
    async with proxied(dsn) as (proxy, shop):
        hand = await shop.hire(capacity=1)
        await shop.submit(retry=RETRIES)
        attempt, message_id = await hand.run(), new_id()
        for _ in range(3):
            await shop.submit(retry=RETRIES)
        known = await hand.look()
        armed = proxy.arm(fault())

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
    dsn: DSN, fault: Callable[[], Fault]
) -> None:
    async with proxied(dsn) as (proxy, shop):
        hand = await shop.hire(capacity=1)
        armed = proxy.arm(fault())

        async with idle(hand) as handed:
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


async def send(hand: Hand, operation: str, attempt: Attempt, message_id: str) -> CommandResult:
    """The same command each time."""
    if operation == "finish":
        return await hand.finish(attempt, Outcome.FAILED, message_id, result="1", retryable=True)
    return await (hand.start if operation == "start" else hand.renew)(attempt, message_id)


@EVERY
async def test_a_claim_whose_commit_is_not_confirmed_gives_out_what_it_made(
    dsn: DSN, fault: Callable[[], Fault]
) -> None:
    async with proxied(dsn) as (proxy, shop):
        ids = sorted([await shop.submit() for _ in range(3)])
        hand = await shop.hire()
        armed = proxy.arm(fault())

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


@EVERY
async def test_an_ending_whose_commit_is_not_confirmed_is_made_once(dsn: DSN, fault: Callable[[], Fault]) -> None:
    async with proxied(dsn) as (proxy, shop):
        task_id = await shop.submit(retry=RETRIES)
        hand = await shop.hire()
        await hand.take()
        await shop.lapse(task_id)
        armed = proxy.arm(fault())

        with pytest.raises(CommitUnconfirmed):
            await shop.sweep()
        assert armed.fired
        await shop.sweep()

        assert (await shop.task(task_id))["state"] == "WAITING"
        assert len(await shop.events(task_id)) == 3
