"""The same commands, all at once and one after the other: the answers and every table must say the same."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

import pytest

from orbit.protocol.errors import ApiError
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import CommandResult, Outcome
from orbit.server.services.tasks import cancel
from tests.support.platform.reviews import AGAIN_LATER
from tests.support.platform.workshop import Hand, Workshop

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.protocol.worker.attempt import Attempt
    from orbit.server.platform import Platform

COMMANDS: Final = 12
PASTS: Final = ("leased", "running", "lapsed", "asked to end", "ended")
ASKS: Final = ("start", "renew", "succeed", "fail", "fail for now", "cancelled", "forge", "stray")


@dataclass(frozen=True, slots=True)
class Step:
    """What became of a task before, and what its worker says now."""

    past: str
    ask: str


def script(seed: int) -> list[Step]:
    """Draw one step for each of some tasks."""
    dice = random.Random(seed)
    return [Step(dice.choice(PASTS), dice.choice(ASKS)) for _ in range(COMMANDS)]


async def lead_to(shop: Workshop, hand: Hand, attempt: Attempt, past: str) -> None:
    """Give a claimed task its past."""
    if past != "leased":
        await hand.start(attempt)
    if past == "lapsed":
        await shop.lapse(attempt.task_id)
    elif past == "asked to end":
        await cancel.cancel(shop.platform, shop.caller, attempt.task_id)
    elif past == "ended":
        await hand.finish(attempt, Outcome.SUCCEEDED, result='{"first":true}')


async def say(hand: Hand, attempt: Attempt, other: Attempt, ask: str) -> CommandResult:
    """Say it."""
    match ask:
        case "start":
            return await hand.start(attempt)
        case "renew":
            return await hand.renew(attempt)
        case "succeed":
            return await hand.finish(attempt, Outcome.SUCCEEDED, result='{"n":1.50}')
        case "fail":
            return await hand.finish(attempt, Outcome.FAILED, error_code="BROKEN")
        case "fail for now":
            return await hand.finish(attempt, Outcome.FAILED, error_code="BUSY", retryable=True)
        case "cancelled":
            return await hand.finish(attempt, Outcome.CANCELLED)
        case "forge":
            return await hand.start(replace(attempt, lease_secret=other.lease_secret))
        case _:
            return await hand.start(replace(attempt, task_id=new_id()))


def told(answer: CommandResult | BaseException) -> object:
    """An answer without what differs from run to run."""
    if isinstance(answer, ApiError):
        return answer.code
    assert isinstance(answer, CommandResult), answer
    receipt, lease = answer.receipt, answer.lease
    return (
        answer.disposition,
        receipt.operation,
        receipt.task_state,
        receipt.task_version,
        receipt.decision,
        receipt.next_available_at is None,
        lease.state,
        lease.active,
        lease.cancel_requested_at is None,
    )


async def written(shop: Workshop, task_id: str) -> object:
    """Everything that the database says of a task, without ids and times."""
    task = await shop.task(task_id)
    kept = ("state", "version", "attempt_count", "effect_uncertain", "result", "error_code")
    attempts = [
        tuple(row[name] for name in ("epoch", "state", "outcome", "error_code", "result", "retryable", "decision"))
        + tuple(row[name] is None for name in ("started_at", "timeout_at", "ended_at", "next_available_at"))
        for row in await shop.attempts(task_id)
    ]
    events = [(one["event_type"], one["task_version"], one["state"]) for one in await shop.events(task_id)]
    names = [row["attempt_id"] for row in await shop.attempts(task_id)]
    receipts = [len(await shop.table("worker_receipts", attempt_id=name)) for name in names]
    evidence = [len(await shop.table("evidence", attempt_id=name)) for name in names]
    return tuple(task[name] for name in kept), attempts, events, receipts, evidence


async def run(
    platform: Platform, platform_dsn: DSN, steps: list[Step], *, together: bool
) -> tuple[list[object], list[object]]:
    """Play the script in a workshop of its own; the answers and the tables, in the script's order.

    The same worker and another one also claim the next tasks. Their capacities and priorities decide which.
    """
    shop = await Workshop.open(platform, platform_dsn)
    hand = await shop.hire(capacity=COMMANDS)
    attempts: list[Attempt] = []
    for step in steps:
        await shop.submit(retry=AGAIN_LATER)
        attempts.append(await hand.take())
        await lead_to(shop, hand, attempts[-1], step.past)
    other = await shop.hire(capacity=3)
    waiting = await asyncio.gather(*(shop.submit(priority=priority) for priority in range(10)))
    known = [await hand.look(), await other.look()]
    asked: list[Any] = [
        say(hand, attempt, attempts[place - 1], step.ask)
        for place, (attempt, step) in enumerate(zip(attempts, steps, strict=True))
    ]
    answers: list[Any] = []
    if together:
        claims = [hand.ask_in_group(known[0]), other.ask_in_group(known[1])]
        answers = await asyncio.gather(*asked, *claims, return_exceptions=True)
    else:
        for one in asked:
            answers += await asyncio.gather(one, return_exceptions=True)
        answers += [await hand.ask(), await other.ask()]
    *answers, mine, theirs = answers
    given = [[waiting.index(one.task.task_id) for one in claimed.assignments] for claimed in (mine, theirs)]
    tables = [await written(shop, task_id) for task_id in (*(one.task_id for one in attempts), *waiting)]
    return [*(told(one) for one in answers), *given], tables


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
async def test_a_group_says_and_writes_what_each_command_would_alone(
    platform: Platform, platform_dsn: DSN, seed: int
) -> None:
    steps = script(seed)
    alone = await run(platform, platform_dsn, steps, together=False)
    grouped = platform.commits.tally.grouped
    together = await run(platform, platform_dsn, steps, together=True)
    assert platform.commits.tally.grouped > grouped
    for step, one, other in zip((*steps, "first worker", "second worker"), alone[0], together[0], strict=True):
        assert one == other, step
    for place, (one, other) in enumerate(zip(alone[1], together[1], strict=True)):
        assert one == other, steps[place] if place < COMMANDS else "a waiting task"


def test_the_scripts_have_every_past_and_every_command() -> None:
    drawn = [step for seed in range(6) for step in script(seed)]
    assert {step.past for step in drawn} == set(PASTS)
    assert {step.ask for step in drawn} == set(ASKS)
