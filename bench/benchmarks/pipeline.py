"""From events to committed views: Orbit with `receiver consume`, compared with NATS JetStream and the same Store.

With a backlog, both run as fast as they can. Both give sets of up to 256 events to the same store. This shows the
cost of Orbit's platform compared with a message broker. Further cases show what disturbances and handlers cost. When
idle, one event at a time is measured from the call that causes it (for Orbit the cancellation of a task, for NATS its
publication) to the confirmation of its transaction.

NATS does not store tasks. Its producer reports what happened, while Orbit's platform first decides and stores it.
A single JetStream server also confirms an acknowledgement before it writes it, even with `sync_interval=always`. It
writes them at most every 100 ms (`updateAcks` and `flushLoop` in nats-server 2.15.0-dev), so a crash can undo them,
while Orbit commits each first. The receiver for NATS waits for no confirmation, and writes no log.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from statistics import quantiles
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.inbox import receiver_account
from bench.orbit import running_orbit
from bench.peers.nats import running_nats
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.harness.system import System
    from bench.orbit import Orbit
    from bench.receiver import Receiver

HANDLER: Final = {"RECEIVER_NAME": "handled", "RECEIVER_HANDLER": "bench.agents.on_result:on_result"}
BATCHES: Final = {"RECEIVER_NAME": "batched", "RECEIVER_HANDLER": "bench.agents.on_result:batches"}
PAUSE_S: Final = 0.05
"""The pause between events. It is longer than one event takes, so the system is idle again before the next one."""


def measure(run: Run) -> None:
    """Compare with a backlog and when idle."""
    events = run.scaled(20_000, least=60)
    with (
        running_orbit(run) as orbit,
        running_nats(run, orbit.folder) as other,
    ):
        # Both use the same server, with separate databases.
        other.environ["ORBIT_RECEIVER_DSN"] = receiver_account(orbit.sandbox.server).render()
        other.processes["mysqld"] = orbit.sandbox.server.pid
        with (
            orbit.agent("producer") as producer,
            running_receiver(orbit, producer) as receiver,
            other.agent("nats_producer") as other_producer,
            other.agent("nats_receiver") as other_receiver,
        ):
            ours, theirs = (orbit, producer, receiver), (other, other_producer, other_receiver)
            _orbit_backlog(orbit, receiver, 20)
            backlog = Side("Orbit", partial(_orbit_backlog, orbit, receiver, events))
            run.compare("backlog", backlog, Side("NATS JetStream", partial(_nats_backlog, *theirs, events)))
            disturbed = partial(_orbit_backlog, orbit, receiver, events // 2, disturbed=True)
            run.compare("5 % duplicate or stale", Side("Orbit, disturbed", disturbed), backlog)
            run.compare(
                "idle, call to committed view",
                Side("Orbit", lambda: _orbit_idle(*ours, max(2, events // 200))),
                Side("NATS JetStream", lambda: _nats_idle(*theirs, max(2, events // 200))),
            )
            if not run.wants("with a handler", "with a batch handler"):
                return
            database = orbit.sandbox.receiver_dsn.database
            orbit.sql(f"CREATE TABLE {database}.orders (task_id CHAR(32) PRIMARY KEY, state VARCHAR(16))")
            with running_receiver(orbit, producer, 1, **HANDLER) as handling:
                _orbit_backlog(orbit, handling, 20)
                handled = partial(_orbit_backlog, orbit, handling, events // 2)
                run.compare("with a handler", Side("Orbit, handler", handled), backlog)
            with running_receiver(orbit, producer, 1, **BATCHES) as handling:
                _orbit_backlog(orbit, handling, 20)
                handled = partial(_orbit_backlog, orbit, handling, events)
                run.compare("with a batch handler", Side("Orbit, batch handler", handled), backlog)


def _orbit_backlog(orbit: Orbit, receiver: Receiver, count: int, *, disturbed: bool = False) -> Sample:
    receiver.gather(count)
    receiver.until_committed(0)  # reads the events with which other cases have made their backlogs
    if disturbed:
        receiver.disturb(every=40)
    cpu, before = orbit.cpu(), len(receiver.committed)
    receiver.resume()
    begun = time.time()
    receiver.until_committed(before + count)
    ended = max(receiver.committed.values())
    receiver.until_acknowledged()
    return Sample({"events/s": count / (ended - begun)}, orbit.cpu_ms(cpu, count))


def _nats_backlog(nats: System, producer: Agent, receiver: Agent, count: int) -> Sample:
    producer.call("prepare", tasks=count, concurrency=64)
    cpu = nats.cpu()
    received = receiver.call("receive_in_groups", count=count)
    took_s = max(received["committed"].values()) - received["begun"]
    return Sample({"events/s": count / took_s}, nats.cpu_ms(cpu, count))


def _orbit_idle(orbit: Orbit, producer: Agent, receiver: Receiver, count: int) -> Sample:
    producer.call("prepare", tasks=count, concurrency=8)
    cpu, before = orbit.cpu(), len(receiver.committed)
    begun = producer.call("cancel_slowly", pause_s=PAUSE_S)
    receiver.until_committed(before + count)
    return Sample(_percentiles(begun, receiver.committed), orbit.cpu_ms(cpu, count))


def _nats_idle(nats: System, producer: Agent, receiver: Agent, count: int) -> Sample:
    cpu = nats.cpu()
    receiver.ask("receive", count=count)
    begun = producer.call("trickle", tasks=count, pause_s=PAUSE_S)
    received = receiver.answer()
    return Sample(_percentiles(begun, received["committed"]), nats.cpu_ms(cpu, count))


def _percentiles(begun: Mapping[str, float], ended: Mapping[str, float]) -> dict[str, float]:
    found = quantiles(((ended[task] - since) * 1000 for task, since in begun.items()), n=100, method="inclusive")
    return {"p50 ms": found[49], "p99 ms": found[98]}
