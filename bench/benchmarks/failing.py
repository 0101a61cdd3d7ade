"""How long a good result takes behind results that cannot be stored: failing ones, and those whose rows are locked."""

from __future__ import annotations

import time
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.benchmarks.memory import resident_mib
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.protocol.json.values import new_id
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from bench.orbit import Orbit
    from bench.receiver import Receiver

GOOD: Final = 40
PAUSE_S: Final = 0.25
"""The good results come one by one for ten seconds, in which the failed ones are tried again."""
LOCKED: Final = 40


def measure(run: Run) -> None:
    """Compare many failing results with a few, and locked rows with a limit."""
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        orbit.sql(f"CREATE TABLE {_orders(orbit)} (task_id CHAR(32) PRIMARY KEY, state VARCHAR(16))")
        many = run.scaled(10_000, least=100)
        run.compare(
            "slowest good result",
            Side(f"behind {many} failing", partial(_behind_failing, orbit, producer, many)),
            Side("behind 100", partial(_behind_failing, orbit, producer, 100)),
        )
        run.compare(
            f"behind {LOCKED} locked rows", Side("Orbit", partial(_behind_locked, orbit, producer)), limits(ms=3_000)
        )


def _behind_failing(orbit: Orbit, producer: Agent, count: int) -> Sample:
    with _receiver(orbit, producer) as receiver:
        receiver.gather(count)  # their tasks have no order, so the handler raises
        receiver.resume()
        begun = time.time()
        untried = "SELECT 1 FROM deliveries WHERE subscription_id = %s AND cause IS NULL LIMIT 1"
        wait_until(lambda: not orbit.sql(untried, receiver.subscription_id), "the first try of each")
        facts = {"first tries/s": count / (time.time() - begun)}
        _prepare_orders(orbit, producer, GOOD)
        slowest_ms = _slowest_ms(producer, receiver)
        return Sample({"ms": slowest_ms, "receiver MiB": resident_mib(orbit.processes["receiver"])}, facts=facts)


def _behind_locked(orbit: Orbit, producer: Agent) -> Sample:
    with _receiver(orbit, producer) as receiver, admin_cursor(orbit.sandbox.receiver_dsn) as batch_job:
        _prepare_orders(orbit, producer, 1)
        _slowest_ms(producer, receiver, 1)  # the receiver has started
        receiver.pause()
        locked = _prepare_orders(orbit, producer, LOCKED)
        batch_job.execute("BEGIN")
        batch_job.executemany("UPDATE orders SET state = 'busy' WHERE task_id = %s", locked)
        producer.call("cancel", concurrency=8)
        _prepare_orders(orbit, producer, GOOD)
        receiver.resume()
        return Sample({"ms": _slowest_ms(producer, receiver)})


@contextmanager
def _receiver(orbit: Orbit, producer: Agent) -> Iterator[Receiver]:
    settings = {"RECEIVER_NAME": new_id(), "RECEIVER_HANDLER": "bench.agents.on_result:on_known_result"}
    with running_receiver(orbit, producer, 1, **settings) as receiver:
        yield receiver


def _prepare_orders(orbit: Orbit, producer: Agent, count: int) -> list[tuple[str]]:
    producer.call("prepare", tasks=count, concurrency=8)
    tasks = orbit.sql("SELECT task_id FROM tasks WHERE state = 'WAITING'")
    orbit.sql(f"INSERT INTO {_orders(orbit)} SELECT task_id, 'new' FROM tasks WHERE state = 'WAITING'")
    return tasks


def _slowest_ms(producer: Agent, receiver: Receiver, count: int = GOOD) -> float:
    """End the prepared tasks one by one. Return the longest time from the call to the commit of its result."""
    before = len(receiver.committed)
    begun = producer.call("cancel_slowly", pause_s=PAUSE_S)
    receiver.until_committed(before + count)
    return float(max(receiver.committed[task] - since for task, since in begun.items()) * 1000)


def _orders(orbit: Orbit) -> str:
    return f"{orbit.sandbox.receiver_dsn.database}.orders"
