"""`receiver consume` from end to end: a separate Orbit delivers results, which it commits and acknowledges.

With a backlog, it runs as fast as it can. The time lasts from when the subscription is resumed to the last commit. The
handlers insert one row for each result. For a single result, the time lasts from the call that causes it, which is the
cancellation of a task, to the confirmation of its transaction.
"""

from __future__ import annotations

import time
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit
    from bench.receiver import Receiver

ROUNDS: Final = 5
HANDLER: Final = {"RECEIVER_NAME": "handled", "RECEIVER_HANDLER": "bench.agents.on_result:on_result"}
BATCHES: Final = {"RECEIVER_NAME": "batched", "RECEIVER_HANDLER": "bench.agents.on_result:batches"}
WARM_UP: Final = 200
PAUSE_S: Final = 0.05
"""The pause between single results. It is longer than one takes, so the system is idle again before the next one."""


def measure(run: Run) -> None:
    """Compare a batch function with a handler for each result, and then time single results."""
    events = run.scaled(6_000, least=60)
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        # Not the task's id as the key, because both consumers store the result with which a backlog is made.
        orders = f"{orbit.sandbox.receiver_dsn.database}.orders"
        orbit.sql(f"CREATE TABLE {orders} (id SERIAL PRIMARY KEY, task_id CHAR(32), state VARCHAR(16))")
        with running_receiver(orbit, producer, 1, **HANDLER) as handling:
            _backlog(orbit, handling, WARM_UP)
            with running_receiver(orbit, producer, 1, **BATCHES) as batching:
                _backlog(orbit, batching, WARM_UP)
                run.compare(
                    "a backlog",
                    Side("batch function", partial(_backlog, orbit, batching, events)),
                    Side("async handler", partial(_backlog, orbit, handling, events)),
                )
            single = partial(_single, orbit, producer, handling, run.scaled(40, least=2))
            run.compare("single results", Side("async handler", single))


def _backlog(orbit: Orbit, receiver: Receiver, count: int) -> Sample:
    receiver.until_acknowledged()
    receiver.gather(count)
    receiver.until_committed(0)  # reads the results with which the other side has made its backlogs
    cpu, before = orbit.cpu(), len(receiver.committed)
    receiver.resume()
    begun = time.time()
    receiver.until_committed(before + count)
    ended = max(receiver.committed.values())
    receiver.until_acknowledged()
    return Sample({"events/s": count / (ended - begun)}, orbit.cpu_ms(cpu, count))


def _single(orbit: Orbit, producer: Agent, receiver: Receiver, count: int) -> Sample:
    producer.call("prepare", tasks=count, concurrency=8)
    receiver.until_acknowledged()
    receiver.until_committed(0)
    cpu, before = orbit.cpu(), len(receiver.committed)
    begun = producer.call("cancel_slowly", pause_s=PAUSE_S)
    receiver.until_committed(before + count)
    took_ms = [(receiver.committed[task_id] - since) * 1000 for task_id, since in begun.items()]
    return Sample({"p50 ms": median(took_ms)}, orbit.cpu_ms(cpu, count))
