"""Random events against a model of the inbox and the views in plain Python: every answer and every row the same."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING

import pytest

from receiver.core.inbox.outcome import EventConflict, VersionConflict
from tests.support.receiver.fixtures.database import ReceiverDatabase, receiver_database
from tests.support.wire.events import an_event, an_id

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.store import Store
    from tests.support.database.servers import ReceiverDSNs

pytestmark = pytest.mark.older_mysql


SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3))]
EVERY_ANSWER = {
    "new, True", "new, False", "duplicate of True", "duplicate of False", "event conflict", "version conflict",
}  # fmt: skip


class Model:
    """What the rules say, without a database."""

    def __init__(self) -> None:
        self.inbox: dict[str, tuple[str, bool]] = {}
        self.views: dict[str, tuple[int, str, str | None, int]] = {}

    def apply(self, event: Event) -> str:
        known = self.inbox.get(event.event_id)
        if known is not None:
            sha256, applied = known
            return f"duplicate of {applied}" if sha256 == event.sha256 else "event conflict"
        version, _, _, count = self.views.get(event.task_id, (0, "", None, 0))
        if event.task_version == version:
            return "version conflict"
        applied = event.task_version > version
        self.inbox[event.event_id] = (event.sha256, applied)
        if applied:
            self.views[event.task_id] = (event.task_version, event.event_id, event.result, count + 1)
        return f"new, {applied}"


async def answer(store: Store, event: Event) -> str:
    try:
        applied = await store.apply(event)
    except EventConflict:
        return "event conflict"
    except VersionConflict:
        return "version conflict"
    return f"{'duplicate of' if applied.duplicate else 'new,'} {applied.applied}"


def an_arbitrary_event(dice: random.Random, *, events: int = 40, tasks: int = 3) -> Event:
    # So few identities that every kind of encounter happens often.
    number = dice.randrange(events)
    types = ("task.succeeded", "task.failed", "task.cancelled")
    return an_event(
        number,
        version=1 + number % 13 if dice.random() < 0.8 else dice.randrange(1, 14),
        task_id=an_id(number % tasks, kind="c"),
        event_type=types[number % 3],
        result=None if dice.random() < 0.7 else number,
    )


@pytest.mark.parametrize("seed", SEEDS)
async def test_every_answer_and_every_row_is_the_models(receiver_dsns: ReceiverDSNs, seed: int) -> None:
    dice = random.Random(seed)
    model = Model()
    met: set[str] = set()
    async with receiver_database(receiver_dsns) as receiver:
        stores = [receiver.store() for _ in range(3)]
        for step in range(250):
            event = an_arbitrary_event(dice)
            expected = model.apply(event)
            assert await answer(dice.choice(stores), event) == expected, f"seed {seed}, step {step}, {event}"
            met.add(expected)
        await assert_rows(receiver, model)
    assert met == EVERY_ANSWER


@pytest.mark.parametrize("seed", SEEDS)
async def test_events_in_groups_are_answered_and_stored_as_if_each_had_come_alone(
    receiver: ReceiverDatabase, seed: int
) -> None:
    dice = random.Random(seed)
    model = Model()
    met: set[str] = set()
    store = receiver.queue()
    for step in range(60):
        size = dice.choice([1, 2, 3, 8, 20])
        # Mostly new events, so that many groups succeed as a whole.
        group = [an_arbitrary_event(dice, events=2000, tasks=1500) for _ in range(size)]
        if dice.random() < 0.5:
            group += [an_arbitrary_event(dice) for _ in range(dice.randrange(4))]
        expected = [model.apply(event) for event in group]
        answers = await asyncio.gather(*(answer(store, event) for event in group))
        assert answers == expected, f"seed {seed}, step {step}"
        met.update(expected)
    await assert_rows(receiver, model)
    assert met == EVERY_ANSWER
    tally = store.tally
    assert 0 == tally.alone_after_group < tally.grouped


async def assert_rows(receiver: ReceiverDatabase, model: Model) -> None:
    inbox = {row["event_id"]: (row["event_sha256"], bool(row["applied"])) for row in await receiver.inbox()}
    views = {
        row["task_id"]: (row["task_version"], row["last_event_id"], row["result"], row["applied_events"])
        for row in await receiver.views()
    }
    assert inbox == model.inbox
    assert views == model.views
