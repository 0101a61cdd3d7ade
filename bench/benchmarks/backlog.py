"""Whether more receivers drain a backlog faster, compared with a plain inbox on the SDK's `EventConsumer`.

Running processes that share a subscription get a backlog at once. Each call sleeps, and inserts one row. The limit is
four calls at a time in each process. The time lasts from when the subscription is resumed to the last commit.
Our calls each name a lock of their own, and the receivers accept any order.

The plain inbox has as many processes, its own subscription, and one SQLAlchemy transaction for each result. There is
no warm-up, so in a case's first round, the receivers do not know the handler's speed yet.
"""

from __future__ import annotations

import signal
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.harness.calls import CALL_VARIABLE
from bench.harness.figures import SHARE
from bench.harness.idle import cpu_ticks, idle_share
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.receiver import Receiver, running_receiver

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from bench.harness.agent import Agent
    from bench.orbit import Orbit

WORK_S: Final = 30
"""How long a backlog lasts at the limit. Even if one of eight receivers does it all, it ends within `ANSWER_S`."""
JOIN_WORK_S: Final = 15
"""How long the backlog lasts that a receiver joins. It is not scaled, because it must outlast the start of one."""
CALLS_AT_A_TIME: Final = 4
POLL_S: Final = 0.25
"""Each look at the deliveries opens a connection. The times come from the logs, so they do not depend on this."""


class Call(NamedTuple):
    """A row of the table `calls`."""

    task_id: str
    pid: int
    begun: float


@dataclass(frozen=True)
class Case:
    """One workload. `sample` measures one side once."""

    call_s: float
    receivers: int
    sample: Callable[[Run, Orbit, Receiver, Case], Sample]


class _Backlog:
    """Results for so many calls in a row in each slot. They are delivered from the moment that it is made."""

    def __init__(self, orbit: Orbit, receiver: Receiver, case: Case, calls_in_a_row: int) -> None:
        self._orbit = orbit
        self._receiver = receiver
        self._table = f"{orbit.sandbox.receiver_dsn.database}.calls"
        self.ideal_s = calls_in_a_row * case.call_s
        receiver.until_consuming()
        orbit.sql(f"TRUNCATE {self._table}")
        # The result from which the other side has copied a backlog also waits here.
        receiver.gather(calls_in_a_row * CALLS_AT_A_TIME * case.receivers - len(receiver.waiting()))
        self._task_ids = receiver.waiting()
        receiver.resume()
        self.begun = time.time()

    def calls(self) -> list[Call]:
        """Return the committed calls in the order of their rows."""
        return [Call(*row) for row in self._orbit.sql(f"SELECT task_id, pid, begun FROM {self._table} ORDER BY id")]

    def until_first_row(self) -> None:
        """Wait until a call is committed."""
        wait_until(lambda: bool(self.calls()), "the first row", poll_s=POLL_S)

    def finish(self, killed: int | None = None) -> float:
        """Wait for the end, and audit the rows. Return the wall clock time of the last commit."""
        receiver = self._receiver
        receiver.until_acknowledged(POLL_S)
        receiver.pause()  # or it would work on the other side's result while that side is measured
        calls = self.calls()
        if sorted(call.task_id for call in calls) != sorted(self._task_ids):
            raise RuntimeError(f"not each of {len(self._task_ids)} results has one row: there are {len(calls)} rows")
        # A killed process may not have logged its last commits.
        return max(receiver.times_of([call.task_id for call in calls if call.pid != killed]))

    def lost_attempts(self) -> int:
        """Return the number of results that have needed more than one attempt."""
        rows = self._orbit.sql(
            "SELECT task_id FROM deliveries JOIN events USING (event_id) WHERE subscription_id = %s AND attempts > 1",
            self._receiver.subscription_id,
        )
        return len({task_id for (task_id,) in rows}.intersection(self._task_ids))

    def spread(self, pids: Collection[int]) -> dict[str, float]:
        """Return how evenly these processes have shared the calls, as the facts of a sample."""
        made = Counter(call.pid for call in self.calls())
        return {"least calls": min(made[pid] for pid in pids), "most calls": max(made[pid] for pid in pids)}


def _usual_backlog(run: Run, orbit: Orbit, receiver: Receiver, case: Case) -> _Backlog:
    # At least two, so that there is work left after the first row.
    return _Backlog(orbit, receiver, case, run.scaled(round(WORK_S / case.call_s), least=2))


def _drain(run: Run, orbit: Orbit, receiver: Receiver, case: Case) -> Sample:
    backlog = _usual_backlog(run, orbit, receiver, case)
    ticks = cpu_ticks()
    took_s = backlog.finish() - backlog.begun
    facts = {"s to the last row": took_s, "idle CPU %": idle_share(ticks) * 100}
    return Sample({SHARE: backlog.ideal_s / took_s}, facts=facts | backlog.spread(receiver.pids))


def _kill_one(run: Run, orbit: Orbit, receiver: Receiver, case: Case) -> Sample:
    if len(receiver.pids) < case.receivers:
        receiver.start()
    backlog = _usual_backlog(run, orbit, receiver, case)
    time.sleep(backlog.ideal_s / 3)
    backlog.until_first_row()
    killed = backlog.calls()[-1].pid  # a process without work would lose nothing
    receiver.stop(killed, signal.SIGKILL)
    took_s = backlog.finish(killed) - backlog.begun
    values = {"s to the last row": took_s, "results that lost an attempt": backlog.lost_attempts()}
    return Sample(values, facts=backlog.spread(receiver.pids))


def _join(_: Run, orbit: Orbit, receiver: Receiver, case: Case) -> Sample:
    backlog = _Backlog(orbit, receiver, case, round(JOIN_WORK_S / case.call_s))
    backlog.until_first_row()
    joined = receiver.start()
    receiver.until_consuming()
    ready, ended = receiver.consuming_since(joined), backlog.finish()
    if ready > ended:
        raise RuntimeError("the backlog was gone before the second receiver was ready")
    # If it gets nothing, it has waited at least until the end. "least calls" is 0 then.
    calls = [call for call in backlog.calls() if call.pid == joined]
    first_call = min((call.begun for call in calls), default=ended)
    first_commit = min((receiver.committed[call.task_id] for call in calls), default=ended)
    facts = {"s to its first call": first_call - ready} | backlog.spread(receiver.pids)
    receiver.stop(joined, signal.SIGTERM)
    return Sample({"s to its first commit": first_commit - ready}, facts=facts)


CASES: Final = {
    "1 s, one": Case(1, 1, _drain),
    "1 s, four": Case(1, 4, _drain),
    "0.5 s, six": Case(0.5, 6, _drain),
    "0.1 s, four": Case(0.1, 4, _drain),
    "3 s, eight": Case(3, 8, _drain),
    "1 s, four, one is killed": Case(1, 4, _kill_one),
    "a receiver joins": Case(0.5, 1, _join),
}


def measure(run: Run) -> None:
    """Compare in each case. Its processes are new, and run through all of its rounds."""
    run.uses("SQLAlchemy", version("SQLAlchemy"))
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        database = orbit.sandbox.receiver_dsn.database
        # A unique key on the task would hide a result that is applied twice.
        orbit.sql(f"CREATE TABLE {database}.calls (id SERIAL PRIMARY KEY, task_id CHAR(32), pid INT, begun DOUBLE)")
        orbit.sql(f"CREATE TABLE {database}.plain_inbox (event_id CHAR(32) PRIMARY KEY)")
        for number, name in enumerate(CASES):
            if run.wants(name):
                _compare(run, orbit, producer, name, f"case-{number}")


def _compare(run: Run, orbit: Orbit, producer: Agent, name: str, receiver_name: str) -> None:
    case = CASES[name]
    settings = {
        "RECEIVER_NAME": receiver_name,
        "RECEIVER_HANDLER": "bench.agents.slow:on_result",
        "RECEIVER_ACCEPT_ANY_ORDER": "1",
        CALL_VARIABLE: str(case.call_s),
    }
    with running_receiver(orbit, producer, case.receivers, **settings) as receiver, ExitStack() as stack:
        receiver.until_consuming()
        # The code of another commit does not need it.
        plain = cache(lambda: stack.enter_context(_running_plain_inbox(orbit, producer, case)))
        run.compare(
            name,
            Side("receiver", partial(case.sample, run, orbit, receiver, case)),
            Side("SDK", lambda: case.sample(run, orbit, plain(), case)),
        )


@contextmanager
def _running_plain_inbox(orbit: Orbit, producer: Agent, case: Case) -> Iterator[Receiver]:
    environ = orbit.environ | {CALL_VARIABLE: str(case.call_s)}
    inbox = Receiver(orbit, producer, orbit.subscribe(), environ, ("-m", "bench.agents.plain_consumer"))
    try:
        for _ in range(case.receivers):
            inbox.start()
        yield inbox
    finally:
        inbox.end()
