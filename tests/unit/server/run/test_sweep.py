"""The sweeper's loop: it outlives its database's outages, says so once, and keeps nodes apart."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest
from structlog.testing import capture_logs

from orbit.mysql.dsn import DSN
from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, Kind, NotCommitted, Stage
from orbit.mysql.pool import LanePool
from orbit.protocol.limits import Limits
from orbit.server.platform import Platform
from orbit.server.poller import PollResult
from orbit.server.run.sweep import PAUSE_MIN_S, Sweeper
from orbit.server.wake import Wake

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

DEADLINE_S = 10.0


class Scripted(Sweeper):
    """A sweeper whose passes end as the script says."""

    def __init__(self, outcomes: list[int | DatabaseError], draw: Callable[[], float], limits: Limits) -> None:
        # Never connected: a pass of the script needs no database.
        pool = LanePool(DSN.parse("mysql://nobody:none@127.0.0.1:1/none"), 1, name="unused")
        super().__init__(Platform(pool, Wake(), limits), draw=draw)
        self.outcomes: Iterator[int | DatabaseError] = iter(outcomes)
        self.counts: asyncio.Queue[int] = asyncio.Queue()

    async def pass_once(self) -> int:
        outcome = next(self.outcomes)
        if isinstance(outcome, DatabaseError):
            raise outcome
        self.counts.put_nowait(outcome)
        return outcome


async def test_an_outage_is_told_once_and_so_is_its_end() -> None:
    gone = NotCommitted(2013, Kind.RECONNECT, Stage.WORKING)
    outcomes: list[int | DatabaseError] = [1, gone, CommitUnconfirmed(2013, 7), gone, 2, 3, gone, 4]
    sweeper = Scripted(outcomes, lambda: 0.0, Limits(node_poll_s=0.001))

    with capture_logs() as logs:
        running = asyncio.create_task(sweeper.run())
        async with asyncio.timeout(DEADLINE_S):
            counts = [await sweeper.counts.get() for _ in range(4)]
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running

    assert counts == [1, 2, 3, 4]
    assert [line["event"] for line in logs] == ["sweeper failed", "sweeper works again"] * 2
    assert (logs[0]["error"], logs[0]["errno"], logs[0]["kind"]) == ("NotCommitted", 2013, Kind.RECONNECT)


async def test_a_defect_ends_the_loop_and_is_not_swallowed() -> None:
    sweeper = Scripted([], lambda: 0.0, Limits(node_poll_s=0.001))

    with pytest.raises(RuntimeError):
        # next() on the exhausted script: StopIteration, which a coroutine turns into RuntimeError.
        await sweeper.run()


async def test_the_pause_depends_on_what_the_node_has_found(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []

    async def sleep(pause_s: float) -> None:
        pauses.append(pause_s)

    found = [
        PollResult(),
        PollResult(waiting=True),
        PollResult(others=True),
        PollResult(others=True, waiting=True),
        PollResult(),
    ]
    found += [PollResult(delivery_s=1.5), PollResult(waiting=True, delivery_s=3.0), PollResult(delivery_s=-1.0)]

    class Finding(Scripted):
        async def pass_once(self) -> int:
            self._last_poll = found[len(pauses)]
            return await super().pass_once()

    monkeypatch.setattr("orbit.server.run.sweep.asyncio.sleep", sleep)
    draws = iter([0.0, 0.5])
    sweeper = Finding([0] * 8, lambda: next(draws), Limits(node_poll_s=2.0, node_others_s=0.25))

    with pytest.raises((RuntimeError, IndexError)):
        await sweeper.run()

    assert pauses == [4.0, 2.0, 0.125, 0.25, 4.0, 1.5, 2.0, PAUSE_MIN_S]
