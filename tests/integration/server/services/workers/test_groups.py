"""Commands that come together commit together, and each has the answer that it would have had alone."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

import pytest

from orbit.mysql.connection import hosts
from orbit.mysql.group_commit import GroupTally
from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.http.tasks import QueueLimits, TaskState
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import CommandResult, Disposition, Outcome
from orbit.protocol.worker.frames import Capability
from orbit.server.services import queues
from orbit.server.services.workers.assignments import NextClaim
from tests.support.platform.rows import sql, statement_counts
from tests.support.platform.workshop import Hand, Workshop

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterable

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.worker.attempt import Attempt
    from orbit.sandbox import MySQLServer
    from orbit.server.platform import Platform

pytestmark = pytest.mark.oceanbase

MANY = 8


@pytest.fixture
async def shop(platform: Platform, platform_dsn: DSN) -> Workshop:
    """A queue of this test's own, on a node whose groups nobody else has counted."""
    return await Workshop.open(replace(platform), platform_dsn)


@pytest.fixture
async def hand(shop: Workshop) -> Hand:
    """A worker of this test's own."""
    return await shop.hire()


async def together(what: Iterable[Awaitable[Any]]) -> list[Any]:
    """Ask all at once: each answer, or the exception in its place."""
    return await asyncio.gather(*what, return_exceptions=True)


def tally(shop: Workshop) -> GroupTally:
    """What the node's groups did since the last question."""
    commits = shop.platform.commits
    found, commits.tally = commits.tally, GroupTally()
    return found


async def claimed(shop: Workshop, hand: Hand, count: int, **given: Any) -> list[Attempt]:
    """So many claimed tasks."""
    for _ in range(count):
        await shop.submit(**given)
    attempts: list[Attempt] = []
    while len(attempts) < count:
        attempts += [one.attempt for one in await hand.claim()]
    tally(shop)
    return attempts


async def test_submissions_share_one_transaction(shop: Workshop) -> None:
    tasks = await together(shop.submit() for _ in range(MANY))
    assert len(set(tasks)) == MANY
    done = tally(shop)
    assert (done.groups, done.largest, done.alone_after_group) == (1, MANY, 0), asdict(done)
    for task_id in tasks:
        assert [event["task_version"] for event in await shop.events(task_id)] == ["1"]


async def test_starts_and_finishes_share_one_transaction(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, MANY)
    started: list[CommandResult] = await together(hand.start(one) for one in attempts[:4])
    assert [one.receipt.task_state for one in started] == [TaskState.RUNNING] * 4
    done = tally(shop)
    assert (done.groups, done.largest, done.alone_after_group) == (1, 4, 0), asdict(done)

    mixed = await together(hand.finish(one) if one in attempts[:4] else hand.start(one) for one in reversed(attempts))
    assert [one.receipt.task_state for one in mixed] == [TaskState.RUNNING] * 4 + [TaskState.SUCCEEDED] * 4
    done = tally(shop)
    assert (done.groups, done.largest, done.alone_after_group) == (1, MANY, 0), asdict(done)
    for place, attempt in enumerate(attempts):
        versions = [event["task_version"] for event in await shop.events(attempt.task_id)]
        assert versions == ["1", "2", "3", "4"][: 4 if place < 4 else 3]


async def test_a_worker_gets_the_next_tasks_in_the_transaction_that_ends_the_last(shop: Workshop) -> None:
    """Its capacity is four. It has three running tasks, and ends two of them while it starts its fourth."""
    hand = await shop.hire(capacity=4)
    attempts = await claimed(shop, hand, 4)
    ending, others = attempts[:2], attempts[2:]
    await together(hand.start(one) for one in attempts[:3])
    waiting = [await shop.submit(priority=priority) for priority in (1, 5, 3)]
    known = await hand.look()
    tally(shop)

    *done, next_ones = await together(
        [
            *(hand.finish(one) for one in ending),
            hand.start(others[1]),
            hand.ask_in_group(known),
        ]
    )

    assert [one.receipt.task_state for one in done] == [TaskState.SUCCEEDED] * 2 + [TaskState.RUNNING]
    assert [one.task.task_id for one in next_ones.assignments] == [waiting[1], waiting[2]]
    assert next_ones.then is NextClaim.AT_ONCE, "there is one more, although the worker has no room for it"
    groups = tally(shop)
    assert (groups.groups, groups.largest, groups.alone_after_group) == (1, 4, 0), asdict(groups)
    for one in next_ones.assignments:
        assert (await hand.start(one.attempt)).lease.active
        assert [event["task_version"] for event in await shop.events(one.task.task_id)] == ["1", "2", "3"]


async def test_a_refused_end_makes_no_room_for_a_claim_of_its_group(shop: Workshop) -> None:
    hand = await shop.hire(capacity=1)
    (attempt,) = await claimed(shop, hand, 1)
    await hand.start(attempt)
    await shop.submit()
    wrong = replace(attempt, lease_secret=attempt.lease_secret.derive("another"))
    refused, none = await together([hand.finish(wrong), hand.ask_in_group(await hand.look())])
    assert isinstance(refused, ApiError)
    assert not none.assignments


async def test_workers_that_claim_together_get_different_tasks(shop: Workshop) -> None:
    """Two of the same kind share one search, and the third can do something else."""
    other = Capability(handler="other", handler_version="v1", payload_version="v1")
    hands = [await shop.hire(capacity=3) for _ in range(2)]
    hands.append(await shop.hire(capacity=3, capabilities=(other,)))
    texts = {await shop.submit() for _ in range(5)}
    others = {await shop.submit(handler="other") for _ in range(2)}
    known = [await hand.look() for hand in hands]
    tally(shop)

    given = await together(hand.ask_in_group(one) for hand, one in zip(hands, known, strict=True))

    tasks = [[one.task.task_id for one in claimed.assignments] for claimed in given]
    assert [len(some) for some in tasks] == [3, 2, 2]
    assert ({*tasks[0], *tasks[1]}, {*tasks[2]}) == (texts, others)
    groups = tally(shop)
    assert (groups.groups, groups.largest, groups.alone_after_group) == (1, 3, 0), asdict(groups)


async def test_claims_of_a_group_take_the_next_tasks_if_others_have_locked_the_first(shop: Workshop) -> None:
    """As another node does while it assigns them."""
    hands = [await shop.hire(capacity=2) for _ in range(2)]
    tasks = [await shop.submit() for _ in range(7)]
    known = [await hand.look() for hand in hands]
    locked, done = asyncio.Event(), asyncio.Event()

    async def lock(tx: Transaction) -> None:
        await tx.fetch(
            sql("SELECT task_id FROM tasks WHERE task_id IN (:one, :two, :three) FOR UPDATE"),
            dict(zip(("one", "two", "three"), tasks, strict=False)),
        )
        locked.set()
        await done.wait()

    other = asyncio.create_task(shop.platform.pool.run(lock, budget_s=20))
    await locked.wait()
    tally(shop)
    given = await together(hand.ask_in_group(one) for hand, one in zip(hands, known, strict=True))
    done.set()
    await other
    assert {one.task.task_id for some in given for one in some.assignments} == set(tasks[3:])
    assert tally(shop).groups == 1


async def test_an_end_that_is_too_late_for_a_claim_leaves_no_room(shop: Workshop) -> None:
    """The claim says so, and its session claims again after the end."""
    hand = await shop.hire(capacity=1)
    other = await shop.hire(capacity=1)
    (attempt,) = await claimed(shop, hand, 1)
    await hand.start(attempt)
    await shop.submit()
    known = [await hand.look(), await other.look()]
    mine, theirs = await together([hand.ask_in_group(known[0]), other.ask_in_group(known[1])])
    assert (list(mine.assignments), mine.then, mine.full) == ([], NextClaim.LATER, True)
    assert (len(theirs.assignments), theirs.full) == (1, False)


async def test_a_claim_in_a_group_keeps_limits_and_keys(shop: Workshop) -> None:
    one, other = [await shop.hire(capacity=4, concurrency_keys=True) for _ in range(2)]
    for _ in range(3):
        await shop.submit(concurrency_key="same")
    known = [await hand.look() for hand in (one, other)]
    given = await together([one.ask_in_group(known[0]), other.ask_in_group(known[1])])
    assert sum(len(some.assignments) for some in given) == 1

    for _ in range(4):
        await shop.submit()
    await queues.set_limits(shop.platform, shop.caller, shop.queue_id, QueueLimits(concurrency_limit=3))
    # When the limit was set, both had already looked.
    given = await together([one.ask_in_group(known[0]), other.ask_in_group(known[1])])
    assert sum(len(some.assignments) for some in given) == 2


async def test_a_claim_of_a_replaced_session_is_fenced_also_in_a_group(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, 1)
    await shop.submit()
    known = await hand.look()
    newer = await shop.hire(hand.hello)
    fenced, started = await together([hand.ask_in_group(known), newer.start(attempts[0])])
    assert isinstance(fenced, ApiError)
    assert fenced.code is ErrorCode.SESSION_FENCED
    assert started.lease.active


async def test_renewals_share_one_transaction(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, 4)
    await together(hand.start(one) for one in attempts)
    tally(shop)
    renewed: list[CommandResult] = await together(hand.renew(one) for one in attempts)
    assert all(one.lease.active for one in renewed)
    done = tally(shop)
    assert (done.groups, done.largest, done.alone_after_group) == (1, 4, 0), asdict(done)


async def test_a_refused_command_leaves_its_neighbours_alone(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, 5)
    first, second, *others = attempts
    await hand.start(first)
    message = new_id()
    await hand.start(second, message)
    wrong = replace(others[0], lease_secret=first.lease_secret)
    answers = await together(
        [
            hand.start(first),  # started before, by another message
            hand.start(second, message),  # the same message again
            hand.start(wrong),
            hand.start(others[1]),
            hand.start(replace(others[2], task_id=first.task_id)),
        ]
    )
    assert [one.code if isinstance(one, ApiError) else one.receipt.task_state for one in answers] == [
        ErrorCode.STATE_CONFLICT,
        TaskState.RUNNING,
        ErrorCode.INVALID_PROOF,
        TaskState.RUNNING,
        ErrorCode.NOT_FOUND,
    ]
    states = [(await shop.task(one.task_id))["state"] for one in attempts]
    assert states == ["RUNNING", "RUNNING", "LEASED", "RUNNING", "LEASED"]


async def test_a_message_id_that_was_used_before_gets_its_receipt_or_a_conflict(shop: Workshop, hand: Hand) -> None:
    """Their attempts are as if nothing had been said: one reported before its start, the others have not."""
    early, other, third = await claimed(shop, hand, 3)
    report, start = new_id(), new_id()
    first = await hand.finish(early, message_id=report)
    assert first.disposition is Disposition.EVIDENCE_ONLY
    await hand.start(early, start)
    answers = await together([hand.finish(early, message_id=report), hand.start(other, start), hand.start(third)])
    again, conflict, started = answers
    assert again.receipt == first.receipt
    assert isinstance(conflict, ApiError)
    assert conflict.code is ErrorCode.IDEMPOTENCY_CONFLICT
    assert started.lease.active
    states = [(await shop.task(one.task_id))["state"] for one in (early, other, third)]
    assert states == ["RUNNING", "LEASED", "RUNNING"]


async def test_late_reports_are_kept_also_from_a_group(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, 3)
    await together(hand.start(one) for one in attempts)
    await shop.lapse(attempts[0].task_id)
    answers: list[CommandResult] = await together(hand.finish(one, Outcome.SUCCEEDED, result='"x"') for one in attempts)
    assert [one.disposition for one in answers] == [
        Disposition.EVIDENCE_ONLY,
        Disposition.APPLIED,
        Disposition.APPLIED,
    ]


async def test_starts_of_a_group_keep_the_limit_of_their_window(shop: Workshop, hand: Hand) -> None:
    attempts = await claimed(shop, hand, 6)
    await queues.set_limits(
        shop.platform, shop.caller, shop.queue_id, QueueLimits(start_limit=4, start_window_ms=86_400_000)
    )
    answers = await together(hand.start(one) for one in attempts)
    refused = [one for one in answers if isinstance(one, ApiError)]
    assert [one.code for one in refused] == [ErrorCode.RATE_LIMITED] * 2
    assert await shop.sql("SELECT starts FROM queue_starts WHERE queue_id = :id", id=shop.queue_id) == [(4,)]


@pytest.mark.not_on_oceanbase
async def test_the_tasks_of_a_busy_worker_cost_few_statements(
    shop: Workshop, hand: Hand, platform_dsn: DSN, mysql: MySQLServer
) -> None:
    """It ends four tasks, starts four and gets four, all in one transaction."""
    running = await claimed(shop, hand, 4)
    await together(hand.start(one) for one in running)
    leased = await claimed(shop, hand, 4)
    for _ in range(8):
        await shop.submit()
    counted: Counter[str] = Counter()
    for _ in range(2):  # the first round opens connections
        known = await hand.look()
        before = await statement_counts(mysql, platform_dsn)
        asked = [*(hand.finish(one) for one in running), *(hand.start(one) for one in leased)]
        *_, given = await together([*asked, hand.ask_in_group(known)])
        counted = await statement_counts(mysql, platform_dsn) - before
        running, leased = leased, [one.attempt for one in given.assignments[:4]]
    assert counted["commit"] == 1
    assert counted.total() <= 11, counted


@pytest.mark.not_on_oceanbase
async def test_a_task_in_a_group_of_eight_costs_few_statements(
    shop: Workshop, hand: Hand, platform_dsn: DSN, mysql: MySQLServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What MySQL counts from submission to the last confirmed end."""
    # Otherwise, a reading lane asks every few seconds whether its server is still the primary.
    monkeypatch.setattr(hosts, "TRUSTED_S", math.inf)

    async def work() -> Counter[str]:
        before = await statement_counts(mysql, platform_dsn)
        await together(shop.submit() for _ in range(MANY))
        attempts = [one.attempt for one in await hand.claim()]
        await together(hand.start(one) for one in attempts)
        await together(hand.finish(one) for one in attempts)
        assert len(attempts) == MANY
        return await statement_counts(mysql, platform_dsn) - before

    await work()  # opens connections
    used = await work()
    assert used["commit"] == 4, "one for each step"
    assert used["rollback"] == 0, "looking needs no transaction"
    assert used.total() <= 30, used
