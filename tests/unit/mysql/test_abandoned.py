"""When sessions that nobody waits for keep a pool from writing, and when they do not."""

from __future__ import annotations

import asyncio

import pytest

from orbit.mysql.abandoned import AbandonedSessions
from orbit.mysql.errors import NotCommitted
from tests.support.timeouts import time_out

PAUSE_S = 600.0


@pytest.fixture(autouse=True)
def _long_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit.mysql.abandoned.PAUSE_S", PAUSE_S)


class Server:
    """A server that shows its sessions when the test lets it."""

    def __init__(self) -> None:
        self.committing: set[int] = set()
        self.looks = 0
        self.answers = asyncio.Event()
        self.answers.set()

    async def look(self, budget_s: float) -> set[int]:
        self.looks += 1
        await self.answers.wait()
        return self.committing


async def test_commits_that_ended_unseen_keep_nobody_waiting() -> None:
    """As after some cancelled requests: while one caller looks, the others go on."""
    server = Server()
    abandoned = AbandonedSessions(2, server.look)
    server.answers.clear()
    for connection_id in (1, 2):
        await abandoned.admit(1)
        abandoned.add(connection_id)
    assert server.looks == 0
    looking = asyncio.create_task(abandoned.admit(1))
    await asyncio.sleep(0)
    await abandoned.admit(1)
    server.answers.set()
    await looking
    assert server.looks == 1


async def test_who_wants_to_write_waits_while_they_still_commit() -> None:
    server = Server()
    server.committing = {1, 2, 3}
    abandoned = AbandonedSessions(2, server.look)
    for connection_id in (1, 2):
        abandoned.add(connection_id)
    for _ in range(3):
        with pytest.raises(NotCommitted, match="does not confirm commits"):
            await abandoned.admit(0)
    assert server.looks == 1

    waiting = asyncio.create_task(abandoned.admit(10 * PAUSE_S))
    await asyncio.sleep(0)
    assert not waiting.done()
    server.committing = {2, 3}
    abandoned._look_at = 0.0  # the clock does not move with the timer
    await time_out(PAUSE_S)
    async with asyncio.timeout(30):
        await waiting
