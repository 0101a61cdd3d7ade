"""What the check for lost events costs, as a share of the CPU time of the backlog in `pipeline`.

A round of `pipeline` is shorter than the period of the check, and varies by more than it costs. So the check runs alone
afterwards, over the same events, and the CPU time of all processes counts.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.mysql.lane import Lane
from orbit.sandbox.mysql.server import admin_cursor
from receiver.restore.loss import LossCheck
from receiver.settings import DEFAULT_NAME

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit
    from orbit.sdk import OrbitClient

REPEATS: Final = 10
"""One check is too short for the kernel's count of CPU time."""


def measure(run: Run) -> None:
    """Drain a backlog, then check it."""
    events = run.scaled(10_000, least=60)

    def one_round() -> Sample:
        # A new platform, or the check would also read the events of earlier rounds.
        with running_orbit(run) as orbit, orbit.agent("producer") as producer:
            return _round(orbit, producer, events)

    run.compare("backlog", Side("Orbit", one_round), limits(percent=3))


def _round(orbit: Orbit, producer: Agent, count: int) -> Sample:
    with running_receiver(orbit, producer) as receiver:
        # The start of the process is no part of the backlog's cost.
        receiver.gather(1)
        receiver.resume()
        receiver.until_committed(1)
        receiver.gather(count)
        cpu = orbit.cpu()
        receiver.resume()
        receiver.until_committed(1 + count)
        receiver.until_acknowledged()
        backlog_ms = sum(orbit.cpu_ms(cpu, count).values())
    # Only old deliveries move the checkpoint.
    orbit.sql("UPDATE deliveries SET created_at = created_at - INTERVAL 1 HOUR")
    spent = orbit.call(lambda client: _check(orbit, client, count))
    return Sample({"percent": 100 * sum(spent.values()) / backlog_ms}, spent)


async def _check(orbit: Orbit, client: OrbitClient, count: int) -> dict[str, float]:
    subscription = (await client.list_subscriptions()).subscriptions[-1]
    dsn = orbit.sandbox.receiver_dsn
    lane = Lane(dsn, name="bench")
    scope = {"consumer_name": DEFAULT_NAME, "queue_id": subscription.queue_id}
    check = LossCheck(client, lane, scope, subscription.subscription_id)
    try:
        await lane.open()
        with admin_cursor(orbit.sandbox.server.admin.with_database(dsn.database)) as cursor:
            cpu, own = orbit.cpu(), time.process_time()
            for _ in range(REPEATS):
                cursor.execute("DELETE FROM receiver_state WHERE name LIKE 'checked:%'")
                if await check.missing(advance=True):
                    raise RuntimeError("acknowledged events are not stored")
            own_ms = (time.process_time() - own) * 1000 / (count * REPEATS)
            return {**orbit.cpu_ms(cpu, count * REPEATS), "receiver": own_ms}
    finally:
        await lane.close()
