"""Result functions in four `receiver work` with an embedded Orbit, of which one at a time applies the results.

A chain has three empty tasks. Each result function inserts a row, and submits the next task. A result's delay lasts
from the end of its task to the call of its function, which is often in another worker. A round fails unless each step
has exactly one row.
"""

from __future__ import annotations

import os
import signal
import statistics
import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from sqlalchemy import create_engine

from bench.agents.chains import STEPS, Step, run_step
from bench.embedded import running_embedded
from bench.harness.arrivals import arrivals
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sqlalchemy import Engine

    from bench.embedded import Embedded

APP: Final = "bench.agents.chains:app"
WORKERS: Final = 4
CHAINS_A_SECOND: Final = 5
POLL_S: Final = 0.1
FINISH_S: Final = 180


class _Workers:
    """The workers, and the chains of the current round."""

    def __init__(self, run: Run, stack: ExitStack, system: Embedded, engine: Engine) -> None:
        self._run, self._stack, self._system, self._engine = run, stack, system, engine
        self._sent = 0
        self._sql("CREATE TABLE steps (id SERIAL PRIMARY KEY, chain INT, number INT, pid INT, delay_s DOUBLE)")
        for _ in range(WORKERS):
            stack.enter_context(system.worker(APP))
        self._send(range(10 * WORKERS))  # opens connections
        self._finish()

    def backlog(self) -> Sample:
        """Commit many chains at once."""
        self._send(range(self._run.scaled(400, least=4)))
        begun = time.monotonic()
        results = len(self._finish())
        return Sample({"results/s": results / (time.monotonic() - begun)})

    def ordinary_day(self) -> Sample:
        """Send chains at random times."""
        for chain in arrivals(self._run.scaled(50, least=2), CHAINS_A_SECOND):
            self._send([chain])
        delays_s = self._finish()
        return Sample({"p50 ms": statistics.median(delays_s) * 1000, "slowest ms": max(delays_s) * 1000})

    def kill(self) -> Sample:
        """Kill the worker that has made the latest call, while a backlog waits."""
        self._send(range(chains := self._run.scaled(100, least=4)))
        wait_until(lambda: self._count() >= chains, "a third of the rows", FINISH_S)
        ((pid,),) = self._sql("SELECT pid FROM steps ORDER BY id DESC LIMIT 1")
        os.kill(int(pid), signal.SIGKILL)
        delays_s = self._finish()
        self._stack.enter_context(self._system.worker(APP))
        return Sample({"slowest s": max(delays_s), "results over 5 s": sum(delay_s > 5 for delay_s in delays_s)})

    def _send(self, chains: Iterable[int]) -> None:
        with self._engine.begin() as connection:
            for chain in chains:
                connection.execute(run_step.statement(Step(chain)))
                self._sent += 1

    def _finish(self) -> list[float]:
        """Wait for all rows, audit and delete them, and return their delays."""
        expected, self._sent = self._sent * STEPS, 0
        wait_until(lambda: self._count() >= expected, f"{expected} rows", FINISH_S, poll_s=POLL_S)
        rows = self._sql("SELECT chain, number, delay_s FROM steps")
        if not len(rows) == len({row[:2] for row in rows}) == expected:
            raise RuntimeError(f"not each of {expected} steps has one row: there are {len(rows)} rows")
        self._sql("DELETE FROM steps")
        return [delay_s for _, _, delay_s in rows]

    def _count(self) -> float:
        return self._sql("SELECT COUNT(*) FROM steps")[0][0]

    def _sql(self, text: str) -> list[tuple[float, ...]]:
        with self._engine.begin() as connection:
            result = connection.exec_driver_sql(text)
            return [tuple(row) for row in result] if result.returns_rows else []


def measure(run: Run) -> None:
    """Measure each case with the same workers."""
    with running_embedded(run) as system, ExitStack() as stack:
        url = system.another_account().render().replace("mysql://", "mysql+pymysql://")
        engine = create_engine(url, isolation_level="READ COMMITTED")
        stack.callback(engine.dispose)
        workers = _Workers(run, stack, system, engine)
        run.compare("an ordinary day", Side("4 workers", workers.ordinary_day))
        run.compare("a backlog", Side("4 workers", workers.backlog))
        run.compare("one is killed", Side("4 workers", workers.kill))
