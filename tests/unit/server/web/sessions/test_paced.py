"""A worker gets no more assignments than it can keep unread, and the others when it has read some."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

import pytest

from orbit.runtime import lease_clock
from orbit.server.web.sessions.paced import AssignmentPacer
from tests.support.wire import worker_conversations as words

if TYPE_CHECKING:
    from orbit.protocol.worker.assignment import Assignment


@dataclass
class Worker:
    """What was sent to a worker."""

    got: list[Assignment] = field(default_factory=list)

    async def send(self, assignment: Assignment) -> None:
        await asyncio.sleep(0)
        self.got.append(assignment)


async def test_the_next_ones_are_sent_when_the_worker_starts_earlier_ones() -> None:
    worker = Worker()
    paced = AssignmentPacer(2, worker.send)
    given = [words.assignment(number) for number in range(1, 6)]
    names = [one.attempt.attempt_id for one in given]
    for one in given:
        await paced.push(one)
    assert [one.attempt for one in worker.got] == [one.attempt for one in given[:2]]
    await paced.read(names[1])
    await paced.read(names[1])  # the same start again
    await paced.read("of an earlier session")
    assert len(worker.got) == 3
    await asyncio.gather(paced.read(names[0]), paced.read(names[2]))
    assert [one.attempt for one in worker.got] == [one.attempt for one in given]


async def test_attempts_that_are_over_make_room_and_are_not_sent() -> None:
    worker = Worker()
    paced = AssignmentPacer(1, worker.send)
    given = [words.assignment(number) for number in range(1, 5)]
    for one in given:
        await paced.push(one)
    await paced.only({given[2].attempt.attempt_id, given[3].attempt.attempt_id})
    assert [one.attempt for one in worker.got] == [given[0].attempt, given[2].attempt]


async def test_the_lease_of_one_that_waited_is_shorter(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker()
    paced = AssignmentPacer(1, worker.send)
    first, second, third = (words.assignment(number) for number in range(1, 4))
    now = 1e6  # on the lease clock, which goes on while the machine is suspended
    monkeypatch.setattr(lease_clock, "now", lambda: now)
    for one in (first, second, third):
        await paced.push(one)
    now += 3.0
    await paced.read(first.attempt.attempt_id)
    now += 1e6
    await paced.read(second.attempt.attempt_id)
    leases = [one.lease for one in worker.got]
    assert leases[0] == first.lease
    assert leases[1].server_time == second.lease.server_time + timedelta(seconds=3)
    assert leases[2].server_time == leases[2].lease_until
