"""What an idle relay costs while other programs commit 1,000 times a second. Reference: a relay that only polls."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit

COMMITS_PER_S: Final = 1000
SESSIONS: Final = 10
"""One session could not make so many durable commits."""


def measure(run: Run) -> None:
    """Compare. With 8 connections, a receiver has none left to wait for commits."""
    with running_orbit(run) as orbit, orbit.agent("worker", "1"), orbit.agent("shop", "1") as shop:
        database = orbit.sandbox.receiver_dsn.database
        orbit.sql(f"CREATE TABLE {database}.placed (order_key VARCHAR(32) PRIMARY KEY, paid BOOL NOT NULL)")
        orbit.sql("CREATE TABLE other_work (n INT AUTO_INCREMENT PRIMARY KEY)")
        watch = partial(_watch, orbit, shop, run.scaled(10))
        run.compare(
            f"{COMMITS_PER_S:,} commits/s of others",
            Side("waiting", partial(watch, "100")),
            Side("polling", partial(watch, "8")),
        )


def _watch(orbit: Orbit, shop: Agent, seconds: int, connections: str) -> Sample:
    account = orbit.sandbox.receiver_dsn
    settings = {"RECEIVER_HANDLER": "bench.agents.on_result:pay", "RECEIVER_MAX_CONNECTIONS": connections}
    with running_receiver(orbit, shop, 1, "consume", **settings) as receiver:
        receiver.resume()
        shop.call("rush", orders=1, concurrency=1)  # a relay that has never had a row would not follow the server
        _commit(orbit, 4)  # until the polls after that order have slowed down
        before, cpu = orbit.statements(account), orbit.cpu()
        took_s = _commit(orbit, seconds)
        used_ms = orbit.cpu_ms(cpu, 1)["receiver"]
        statements = (orbit.statements(account) - before).total()
    values = {"receiver CPU ms/s": used_ms / took_s, "receiver statements/s": statements / took_s}
    return Sample(values, facts={"commits/s": seconds * COMMITS_PER_S / took_s})


def _commit(orbit: Orbit, seconds: int) -> float:
    """Commit at an even pace, and return how long that has really taken."""
    dsn, begun = orbit.sandbox.server.admin.with_database(orbit.sandbox.platform_dsn.database), time.monotonic()

    def session(first: int) -> None:
        with admin_cursor(dsn) as cursor:
            for number in range(first, seconds * COMMITS_PER_S, SESSIONS):
                time.sleep(max(0.0, begun + number / COMMITS_PER_S - time.monotonic()))
                cursor.execute("INSERT INTO other_work () VALUES ()")

    with ThreadPoolExecutor(SESSIONS) as pool:
        list(pool.map(session, range(SESSIONS)))
    return time.monotonic() - begun
