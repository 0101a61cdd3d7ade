"""`receiver replay --missing` of 200,000 events: speed compared with `consume`, memory with that for a tenth."""

from __future__ import annotations

from typing import TYPE_CHECKING

from bench.harness.agent import AgentFailed
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.receiver import run_command, running_receiver

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit


def measure(run: Run) -> None:
    """Give each side a new backlog and an empty inbox."""
    count = run.scaled(200_000, least=100)
    with running_orbit(run) as orbit, orbit.agent("producer") as producer:
        peaks: list[float] = []

        def speed() -> Sample:
            sample = _replay(orbit, producer, count)
            peaks.append(sample.facts["MiB"])
            return sample

        run.compare("backlog", Side("replay", speed), Side("consume", lambda: _consume(orbit, producer, count)))
        run.compare(
            "peak memory",
            Side(f"{count} events", lambda: Sample({"MiB": peaks.pop()})),
            Side(f"{count // 10} events", lambda: Sample(_replay(orbit, producer, count // 10).facts)),
        )


def _empty(orbit: Orbit) -> None:
    database = orbit.sandbox.receiver_dsn.database
    for table in ("events", "deliveries"):
        orbit.sql(f"TRUNCATE TABLE {table}")
    for table in ("receiver_inbox", "receiver_task_views", "receiver_state"):
        orbit.sql(f"TRUNCATE TABLE `{database}`.{table}")


def _consume(orbit: Orbit, producer: Agent, count: int) -> Sample:
    _empty(orbit)
    with running_receiver(orbit, producer) as receiver:
        receiver.gather(count)
        receiver.resume()
        for done in (*range(0, count, 10_000), count):
            receiver.until_committed(done)
        times = receiver.committed.values()
        return Sample({"events/s": count / (max(times) - min(times))})


def _replay(orbit: Orbit, producer: Agent, count: int) -> Sample:
    _empty(orbit)
    with running_receiver(orbit, producer, processes=0) as receiver:
        receiver.gather(count)
    ((subscription_id,),) = orbit.sql("SELECT subscription_id FROM subscriptions ORDER BY created_at DESC LIMIT 1")
    orbit.sql("UPDATE deliveries SET state = 'ACKED', acked_at = created_at")
    took_s, mib = run_command(orbit, "replay --missing", ORBIT_SUBSCRIPTION_ID=subscription_id)
    ((stored,),) = orbit.sql(f"SELECT COUNT(*) FROM `{orbit.sandbox.receiver_dsn.database}`.receiver_inbox")
    if stored != count:
        raise AgentFailed(f"the replay has stored {stored} of {count} events")
    return Sample({"events/s": count / took_s}, facts={"MiB": mib})
